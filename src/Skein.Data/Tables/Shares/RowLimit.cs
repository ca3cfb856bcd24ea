namespace Skein.Data.Tables.Shares;

/// <summary>Refuses more rows than 32-bit indices can number. The footers of Parquet files show that before any row is read.</summary>
internal static class RowLimit
{
    /// <summary>Checks the number of rows of a table whose rows are numbered over all ranks.</summary>
    /// <exception cref="InvalidDataException">There are too many.</exception>
    public static void Check(Table table, long rows)
    {
        if (rows <= Array.MaxLength) return;
        throw new InvalidDataException(
            $"{table.Name} has {rows:N0} rows, and the limit is {Array.MaxLength:N0}: train on some of its files, or on a sample");
    }

    /// <summary>Checks the rows that the files of all shares declare. Collective.</summary>
    /// <exception cref="InvalidDataException">There are too many.</exception>
    public static void CheckDeclared(Table share)
    {
        long rows = CountDeclared(share);
        Check(share, rows);
    }

    /// <summary>Checks the declared rows of a table whose rows each rank numbers by itself. Collective.</summary>
    /// <exception cref="InvalidDataException">Even equal shares are too large.</exception>
    public static void CheckDeclaredPerRank(Table share)
    {
        long rows = CountDeclared(share);
        long fewestWorkers = (rows + Array.MaxLength - 1) / Array.MaxLength;
        if (fewestWorkers <= share.Group.Size) return;
        throw new InvalidDataException(
            $"{share.Name} has {rows:N0} rows, and the limit is {Array.MaxLength:N0} for each worker: use at least {fewestWorkers} "
            + "workers, or fewer rows");
    }

    // Skipped rows do not count, and only reading tells how many they are.
    private static long CountDeclared(Table share) => share.Options.SkipBadRows ? 0 : share.Group.Total(share.DeclaredRows);
}
