namespace Skein.Data.Csv;

/// <summary>The layout of a table of several files, for a file that is too small to show its own. An answer may read other files.</summary>
internal interface ITableLayout
{
    /// <summary>Returns whether the table's first file has a row of units below its header.</summary>
    bool HasUnitsRow();

    /// <summary>Returns the dialect of the table's first files with a separator, as if they were one file.</summary>
    CsvDialect FindDialect(char separator, CsvSettings settings);
}
