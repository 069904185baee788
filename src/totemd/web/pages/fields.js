// The inputs of a dialog, built from the descriptions of an operation's arguments (`Field` in fields.py).

import { element } from "/elements.js";

const PLACES = ["First", "Second", "Third"];
let count = 0;

function input(field, properties, tag = "input") {
  const typing = { autocomplete: "off", autocapitalize: "off", spellcheck: false };
  return element(tag, { name: field.name, required: Boolean(field.required), ...typing, ...properties });
}

function select(choices, value, properties) {
  const options = choices.map(([one, label]) => element("option", { selected: one === value }, label));
  const control = element("select", properties, options);
  return [control, () => choices[control.selectedIndex][0]];
}

const checkbox = (control, text) => element("label", { className: "check" }, control, text);

// Each returns a control and a function that reads its value; undefined leaves the argument out.
const CONTROLS = {
  text(field) {
    const control = input(field, { value: field.value ?? "" });
    return [control, () => control.value.trim() || (field.value ? "" : undefined)];
  },
  number(field) {
    const control = input(field, { type: "number", step: "any", value: field.value ?? "" });
    return [control, () => (control.value ? control.valueAsNumber : undefined)];
  },
  // The server reads the units.
  duration(field) {
    const control = input(field, { value: field.value ?? "", title: "A number, or a time such as 500ms or 1m30s" });
    const read = (text) => (Number.isFinite(Number(text)) ? Number(text) : text);
    return [control, () => (control.value.trim() ? read(control.value) : undefined)];
  },
  list(field) {
    const control = input(field, { value: (field.value ?? []).join(" ") });
    return [control, () => control.value.split(/[\s,]+/).filter(Boolean)];
  },
  // A guest's name may have spaces and commas, so only the next kind ends it.
  payloads(field) {
    const control = input(field, { value: (field.value ?? []).join(" ") });
    return [control, () => control.value.trim().split(/[\s,]+(?=(?:docker|podman|compose|libvirt):)/).filter(Boolean)];
  },
  boolean(field) {
    const control = input(field, { type: "checkbox", checked: Boolean(field.value) });
    return [control, () => control.checked];
  },
  file(field) {
    const control = input(field, { type: "file" });
    control.oninput = () => {
      const isTooLarge = control.files[0]?.size > field.limit;
      control.setCustomValidity(isTooLarge ? `The file is too large: the limit is ${field.limit} bytes.` : "");
    };
    return [control, () => control.files[0]];
  },
  choice(field) {
    const [control, read] = select(field.choices, field.value, { name: field.name });
    return [control, () => read() ?? undefined];
  },
  subset(field) {
    const boxes = field.choices.map(([one]) => input(field, { type: "checkbox", checked: field.value.includes(one) }));
    const group = element("fieldset", {}, boxes.map((box, index) => checkbox(box, field.choices[index][1])));
    return [group, () => field.choices.filter((_, index) => boxes[index].checked).map(([one]) => one)];
  },
  // One select for each place, and an empty one at the end while there are choices left.
  ranking(field) {
    const [group, places] = [element("fieldset"), []];
    const read = () => [...new Set(places.map((place) => place()).filter((one) => one !== null))];
    function addPlace(value) {
      const ariaLabel = `${PLACES[places.length] ?? `Number ${places.length + 1}`} choice`;
      const [control, readPlace] = select([[null, `${ariaLabel}: any`], ...field.choices], value, { ariaLabel });
      places.push(readPlace);
      group.append(control);
    }
    group.oninput = () => places.length < field.choices.length && places.at(-1)?.() !== null && addPlace(null);
    field.value.forEach(addPlace);
    group.oninput();
    return [group, read];
  },
};

function build(field) {
  const [control, read] = CONTROLS[field.kind](field);
  const help = field.help && element("small", { id: `help-${++count}`, className: "line" }, field.help);
  if (help) control.setAttribute("aria-describedby", help.id);
  let labelled = control;
  if (control.tagName === "FIELDSET") control.prepend(element("legend", {}, field.label));
  else if (field.kind === "boolean") labelled = checkbox(control, field.label);
  else labelled = [element("label", { htmlFor: (control.id = `field-${++count}`) }, field.label), control];
  const first = JSON.stringify(read());
  const isChanged = () => JSON.stringify(read()) !== first;
  return { ...field, node: element("div", { className: "field" }, labelled, help), read, isChanged };
}

// Fills `parent` with inputs. Returns the fields, each with `read` and `isChanged`. A field's `group` is folded.
export function showFields(parent, fields) {
  const built = fields.map(build);
  const nodesOf = (group) => built.filter((field) => (field.group ?? "") === group).map((field) => field.node);
  const folded = [...new Set(fields.map((field) => field.group).filter(Boolean))].map((group) =>
    element("details", {}, element("summary", {}, group), element("div", { className: "fields" }, nodesOf(group))),
  );
  parent.replaceChildren(...nodesOf(""), ...folded);
  return built;
}
