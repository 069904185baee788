"""The commands `totemctl cluster`, which create and change a managed cluster."""
