"""The reference pages that a program makes: settings and commands."""
