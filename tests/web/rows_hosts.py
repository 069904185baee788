"""The rows for the operations that show a node's host."""

from operation_rows import Row

# fmt: off
ROWS = (
    Row("list_hosts", "viewer", "node usage", "GET /hosts",
        effect=lambda cluster, values, result: [each["name"] for each in result["hosts"]] == ["hake", "ling"]),
    Row("read_unit_log", "oncall", "node log cod app.service", "GET /nodes/cod/log?unit=app.service",
        refusal=(1, 404, "is not a node of this cluster")),
    Row("firewall_status", "viewer", "firewall status", "GET /firewall",
        effect=lambda cluster, values, result: [each["state"] for each in result["nodes"]] == ["off", "off"]),
)
# fmt: on
