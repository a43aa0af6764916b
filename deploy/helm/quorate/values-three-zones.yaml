# One node in each of three zones, so that a majority survives the loss of a zone.
zoneSpread: DoNotSchedule
