"""Text tables with fixed column widths, for the output of `totemctl`."""

from collections.abc import Mapping


class Table:
    """The layout of a text table with fixed column widths. A value wider than its column is printed in full."""

    # Widths do not depend on the content, because scripts parse the output and some commands print rows as they arrive.

    def __init__(self, columns: Mapping[str, str], separator: str = " ") -> None:
        """Define the columns. `columns` maps each title to a format spec such as ">10", or to "" for no padding."""
        self._columns = columns
        self._separator = separator

    def header(self) -> str:
        """Format the line of column titles."""
        return self.row(*self._columns)

    def row(self, *values: object) -> str:
        """Format one line of the table from one value per column."""
        return self._separator.join(self.cells(*values))

    def cells(self, *values: object) -> list[str]:
        """Pad each value to the width of its column, for callers that colour the cells separately."""
        return [format(str(value), layout) for value, layout in zip(values, self._columns.values(), strict=True)]
