"""Keys, tokens and TLS, and peers that misbehave."""
