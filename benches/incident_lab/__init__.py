"""The parts of `benches/incidents.py`."""
