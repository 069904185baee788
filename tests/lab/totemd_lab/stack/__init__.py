"""Other cluster software that runs with a ring under test: pacemaker, sbd and the quorum device."""
