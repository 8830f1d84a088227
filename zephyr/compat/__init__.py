"""What only earlier releases need: their names, and what nodes send to them."""
