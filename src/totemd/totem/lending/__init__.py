"""Token lending: on an idle ring, the token stops rotating and goes directly to a node that wants to send.

See protocol/, "The direct token".
"""
