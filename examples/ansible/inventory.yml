totemd:
  hosts:
    hake:
    ling:
    tope:
  vars:
    totemd_cluster_name: sea
    totemd_settings:
      totem.silence: 3000
