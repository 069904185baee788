"""Token lending: the token of an idle ring stops rotating, and is passed directly to a node that wants to send
(protocol/, "The direct token").
"""
