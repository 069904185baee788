"""Commands that observe a cluster: `top`, `watch`, `why`, `history`, `stats` and `report`."""
