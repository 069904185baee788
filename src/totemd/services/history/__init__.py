"""The cluster history: the events that all nodes have recorded (protocol/, chapter "History")."""
