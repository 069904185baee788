"""The direct token: an idle token rests, and is lent to the node that wants to send (protocol/, "The direct token")."""
