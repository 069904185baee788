"""The checks of `totemctl health`. The module `measure` collects their input, and `registry` lists and runs them."""
