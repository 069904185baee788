"""The files that describe highly available services: their paths, their formats and their validation.

The files are in the replicated file system, under /totemd-services. An administrator writes the settings:

- definitions/NAME: the settings of one service (`Definition`).
- policy: the settings for all services (`Policy`).
- fence-devices/ID: that a node can be powered off (`FenceDevice`). The parameters are in /totemd-fencing/ID.

The totemd-services process on each node writes the state:

- owners/NAME: which node may run the service now (`OwnerRecord`).
- nodes/ID: which services the node is able to run (`NodeReport`).
- nodes/changes/ID-NUMBER: what has changed since that report (`Amendment`).
- nodes/timers: the last run of each job, and up to when its schedule is served (`JobRecords`).
- nodes/logs/NAME.ID: the log lines of a service's last failure on a node, for root and on-call tokens.
"""
