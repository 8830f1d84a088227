"""Variables that hide Linux's own features from a Python process and its children."""

import os

NOT_LINUX = {"PYTHONPATH": os.pathsep.join(filter(None, (*__path__, os.environ.get("PYTHONPATH"))))}
