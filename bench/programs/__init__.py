"""Programs that a measurement starts as processes of their own: baselines, applications and generators of load."""

from pathlib import Path

PROGRAMS = Path(__file__).parent
