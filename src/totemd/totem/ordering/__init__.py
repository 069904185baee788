"""The token and the total order: sending, retransmission, flow control and delivery (protocol/, "Ordering")."""
