# Patroni on totemd, for /etc/patroni/config.yml. The script "configure" replaces the words in capitals.
scope: main
name: NAME

# The keys are in /patroni/main in the shared files.
namespace: /patroni
totemd: {}

restapi:
  listen: 0.0.0.0:8008
  connect_address: ADDRESS:8008
  authentication: {username: patroni, password: "PASSWORD"}

# Read only when the database is created. Later, use patronictl edit-config.
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
  initdb: [data-checksums, {encoding: UTF8}]

postgresql:
  listen: 0.0.0.0:5432
  connect_address: ADDRESS:5432
  bin_dir: BINARIES
  data_dir: /var/lib/postgresql/patroni
  use_unix_socket: true
  parameters:
    unix_socket_directories: /var/run/postgresql
  authentication:
    superuser: {username: postgres, password: "PASSWORD"}
    replication: {username: replicator, password: "PASSWORD"}
  pg_hba:
    - local all all peer
    - host all all samenet scram-sha-256
    - host replication replicator samenet scram-sha-256
