"""A copy of a subtree of the shared files in the program's memory. `subtree` has the logic, and the others the IO."""
