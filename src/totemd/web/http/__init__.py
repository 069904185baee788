"""HTTP as RFC 9110 defines it, for all routes of the web service: methods, preconditions, ranges and connections."""
