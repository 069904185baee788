"""The rows for the operations on the configuration, the links, the cluster key, the witness and the backup."""

import tempfile
from contextlib import contextmanager
from pathlib import Path

from operation_rows import Row
from rows_nodes import ask, recover

from totemd.admin.disasters.backup_file import open_backup
from totemd.daemon.managed.node_files import load_identity
from totemd.managed.text import digest
from totemd_lab.loopback import Witness, settled
from totemd_lab.waiting import wait_for

JOIN = "/configuration/settings/totem.join"


def text_of(cluster):
    return ask(cluster, "config_show", node=1).text


def configured(line="", *, edit=("", ""), match=True):
    """Return a scene with `line` in the section totem. The first node's file has the replacement `edit` on top."""

    @contextmanager
    def scene(cluster):
        original, file = text_of(cluster), cluster.nodes[0].config
        if line:
            assert ask(cluster, "config_propose", original.replace("totem {\n", f"totem {{\n    {line}\n")).accepted
        settled(cluster.nodes)
        now = ask(cluster, "config_show")
        text = now.text.replace(*edit, 1)
        file.write_text(text)
        try:
            headers = {"If_Match": f'"{now.version}"' if match else "*"} if edit[0] and match is not None else {}
            yield {"text": text, "version": now.version, "previous": now.version - 1, "headers": headers}
        finally:
            file.write_text(ask(cluster, "config_show").text)
            if digest(text_of(cluster)) != digest(original):
                assert ask(cluster, "config_propose", original).accepted
            settled(cluster.nodes)

    return scene


def adding(line, **more):
    return configured(edit=("totem {\n", f"totem {{\n    {line}\n"), **more)


def has(words, *, present=True, changed=True):
    def effect(cluster, values, result):
        is_newer = ask(cluster, "config_show", node=1).version > values["version"]
        return (words in text_of(cluster), is_newer, result["changed"]) == (present, changed, changed)

    return effect


def field(*names):
    return lambda cluster, values, result: [result[name] for name in names]


def links(cluster):
    return len(ask(cluster, "nodes")[0].links) or 1


def with_links(count):
    @contextmanager
    def scene(cluster):
        if count == 2:
            ask(cluster, "cluster_add_link", ADDRESSES)
            wait_for("both links are up", lambda: all(link.up for link in ask(cluster, "nodes")[1].links), 30)
        try:
            yield {}
        finally:
            if "ring1_addr" in text_of(cluster):
                ask(cluster, "cluster_remove_link", 1, force=True)
            recover(cluster)

    return scene


@contextmanager
def witness(cluster):
    with tempfile.TemporaryDirectory() as directory, Witness(Path(directory)) as server:
        ident = server.enrol(*(node.socket for node in cluster.nodes))
        try:
            yield {"id": ident}
        finally:
            if ask(cluster, "status").witness:
                ask(cluster, "cluster_remove_witness")
            wait_for("the witness is removed", lambda: not ask(cluster, "status").witness, 60)
            recover(cluster)


@contextmanager
def key(cluster):
    cluster.api("PUT", "/files/private/password", b"x")
    yield {"key": cluster.nodes[1].key.read_bytes(), "own_key": load_identity(cluster.nodes[1].state).private_key}


def has_new_own_key(cluster, values, result):
    assert values["own_key"] not in load_identity(cluster.nodes[1].state).private_keys
    return has_new_key(cluster, values, result)


def has_new_key(cluster, values, result):
    wait_for("the other node has a new key", lambda: cluster.nodes[1].key.read_bytes() != values["key"], 30)
    return result["confirmed"]


@contextmanager
def backup_file(cluster):
    with tempfile.TemporaryDirectory() as directory:
        yield {"file": Path(directory, "sea.backup")}


def saved(cluster, values, result):
    if isinstance(result, bytes):
        values["file"].write_bytes(result)
    with open_backup(values["file"]) as backup:
        return backup.manifest.configuration, backup.manifest.api_tokens, [item.names for item in backup.items]


def link_states(result):
    return [(link["number"], [(end["address"], end["up"]) for end in link["nodes"]]) for link in result["links"]]


ADDRESSES = {"hake": "127.0.9.1", "ling": "127.0.9.2"}
TEXT = {"text": "{text}"}
SHOW = ("get_configuration", "viewer")
VALIDATE = ("validate_configuration", "operator", "cluster config validate", "POST /configuration/validate", TEXT)
APPLY = ("put_configuration", "admin", "cluster config apply", "PUT /configuration", TEXT)
SET = ("set_setting", "admin")
REMOVE_WITNESS = ("remove_witness", "admin", "cluster witness remove", "DELETE /witness")
MISSPELT = "totem.silense: unknown key, ignored; did you mean silence?"

# fmt: off
ROWS = (
    Row(*SHOW, "cluster config show", "GET /configuration"),
    Row("list_configuration_versions", "viewer", "cluster config history", "GET /configuration/versions",
        effect=lambda cluster, values, result: result["entries"] if isinstance(result, dict) else result),
    Row("compare_configuration", "viewer", "cluster config diff", "POST /configuration/diff", TEXT,
        adding("# remark", match=None),
        lambda cluster, values, result: "+    # remark\n" in result["difference"] and not result["different"]),
    Row(*VALIDATE, adding("silense: 5000", match=None), field("valid", "after_restart"), MISSPELT),
    Row(*APPLY, adding("silense: 5000"), has("silense: 5000"), MISSPELT, slow=True),
    Row(*APPLY, adding("join: many"), refusal=(1, 409, "many"), slow=True),
    Row(*APPLY, adding("ipmi_password: ***"), refusal=(1, 422, "write the real value"), slow=True),
    Row(*APPLY, adding("# remark", match=False), has("# remark", present=False, changed=False), slow=True),
    Row(*APPLY, configured("password: one", edit=("password: one", "password: ***\n    join: 61")),
        has("password: one\n    join: 61"), slow=True),
    Row("roll_back_configuration", "admin", "cluster config rollback {previous}",
        "POST /configuration/versions/{previous}/rollback", None,
        configured("join: 62"), has("join: 62", present=False), slow=True),
    Row("roll_back_configuration", "admin", "cluster config rollback 9999",
        "POST /configuration/versions/9999/rollback", refusal=(1, 404, "there is no version 9999")),
    Row("rotate_key", "admin", "cluster rotate-key --node-keys --forget-removed", "POST /rotate-key",
        {"node_keys": True, "forget_removed": True}, key, has_new_own_key, warning="an old disk", slow=True),
    Row("rotate_key", "admin", "cluster rotate-key --cluster-key-only", "POST /rotate-key",
        {"cluster_key_only": True}, key, has_new_key, slow=True),
    Row("get_setting", "viewer", "cluster config get totem.token", "GET /configuration/settings/totem.token",
        effect=field("key", "value", "default", "version")),
    Row("get_setting", "viewer", "cluster config get totem.tokn", "GET /configuration/settings/totem.tokn",
        refusal=(1, 404, "did you mean token?")),
    Row(*SET, "cluster config set totem.join 63 --dry-run", f"PUT {JOIN}", {"value": "63", "dry_run": True},
        configured(), has("join: 63", present=False, changed=False), slow=True),
    Row(*SET, "cluster config set totem.silence 9000", "PUT /configuration/settings/totem.silence", {"value": 9000},
        configured(), has("silence: 9000"), slow=True),
    Row(*SET, "cluster config set totem.silense 9000", "PUT /configuration/settings/totem.silense", {"value": 9000},
        refusal=(1, 422, "did you mean silence?")),
    Row(*SET, "cluster config set totem.cluster_name x", "PUT /configuration/settings/totem.cluster_name",
        {"value": "x"}, refusal=(1, 422, "it identifies the cluster")),
    Row("unset_setting", "admin", "cluster config unset totem.jion", "DELETE /configuration/settings/totem.jion", None,
        configured(), has("jion", present=False, changed=False), "did you mean join?", slow=True),
    # The test of the roles takes the last row, which must change something.
    Row("unset_setting", "admin", "cluster config unset totem.join", f"DELETE {JOIN}", None,
        configured("join: 64"), has("join: 64", present=False), slow=True),
    Row("list_networks", "viewer", "cluster link list", "GET /configuration/links",
        effect=lambda cluster, values, result: link_states(result)),
    Row("add_link", "admin", "cluster link add hake=127.0.9.1 ling=127.0.9.2", "POST /configuration/links",
        {"addresses": ADDRESSES}, with_links(1), lambda cluster, values, result: links(cluster) == 2, slow=True),
    Row("add_link", "admin", "cluster link add hake=127.0.9.1", "POST /configuration/links",
        {"addresses": {"hake": "127.0.9.1"}}, refusal=(1, 409, "missing: ling=ADDRESS")),
    Row("remove_link", "admin", "cluster link remove 1", "DELETE /configuration/links/1", None, with_links(2),
        lambda cluster, values, result: "ring1_addr" not in text_of(cluster), slow=True),
    Row("remove_link", "admin", "cluster link remove 0", "DELETE /configuration/links/0",
        refusal=(1, 409, "only link")),
    Row("get_witness", "viewer", "cluster witness status", "GET /witness", None, witness,
        lambda cluster, values, result: result["witness"]["id"] == values["id"], slow=True),
    Row(*REMOVE_WITNESS, None, witness,
        lambda cluster, values, result: values["id"] in result["advice"] and "witness" not in text_of(cluster),
        slow=True),
    Row(*REMOVE_WITNESS, refusal=(1, 409, "has no witness")),
    Row("back_up_cluster", "admin", "cluster backup {file}", "GET /backup", None, backup_file, saved),
)
# fmt: on
