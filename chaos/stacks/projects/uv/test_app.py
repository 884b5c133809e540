import unittest

from tiny import twice


class TwiceTest(unittest.TestCase):
    def test_positive(self):
        self.assertEqual(twice(21), 42)

    def test_negative(self):
        self.assertEqual(twice(-1), -2)
