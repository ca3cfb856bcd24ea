namespace Skein.Preprocessing.Csv;

/// <summary>The layout of a table of several files, for a file that is too small to show its own. An answer may read other files.</summary>
internal interface ITableLayout
{
    /// <summary>Returns the table's first rows as one file with one header; null if they cannot be joined.</summary>
    CsvSource? JoinFirstRows();

    /// <summary>Returns the dialect of the table's first files with a separator, as if they were one file.</summary>
    CsvDialect FindDialect(char separator, CsvSettings settings);
}
