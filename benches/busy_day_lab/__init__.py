"""The parts of `benches/busy_day.py`."""
