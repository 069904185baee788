"""The layers between the sockets and the ring: encryption, knet, multiple networks, admission and packet filtering."""
