using Skein.Data;
using Skein.Data.Preprocessing.Decisions;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>All that a <see cref="ForecastPreparation"/> has decided, as a run stores it.</summary>
/// <param name="Outline">Has the plan, the reading, and the times at which the held-out spans begin.</param>
/// <param name="Candidates">The columns that were read, of which the plan may have left some out.</param>
internal sealed record ForecastDecisions(SeriesOutline Outline, IReadOnlyList<ForecastColumn> Candidates) : Decision
{
    /// <summary>Its name in <see cref="RunDecisions"/>.</summary>
    public const string Name = "forecast";

    /// <summary>Returns a digest of a table's column names and of its rows, in any order. Collective.</summary>
    public static string ComputeDigest(Table table, OwnedSeries rows)
    {
        var hashes = new ulong[rows.Times.Length];
        foreach ((int index, Column column) in rows.Columns.Index()) CellKeys.AddHashes(column, index, hashes);
        ulong local = 0;
        for (int row = 0; row < hashes.Length; row++)
        {
            ulong time = ValidationSplit.Mix(BitConverter.DoubleToUInt64Bits(rows.Times[row].Instant));
            ulong place = ValidationSplit.Mix(CellKeys.Hash(rows.Names[row]) + time) + (rows.IsOfLastTable(row) ? 1UL : 0);
            local += ValidationSplit.Mix(hashes[row] + place);
        }

        ulong ofRows = rows.Group.Concat(local).Aggregate(static (sum, ofRank) => sum + ofRank);
        ulong ofNames = CellKeys.Hash(string.Join('\n', table.ColumnNames.Order(StringComparer.Ordinal)));
        return $"{ofRows:x16} {ofNames:x16}";
    }

    /// <summary>Reads the series as they were decided; returns null if their rows have changed since. Collective.</summary>
    public ForecastData? Follow(TaskOptions options)
    {
        Table? share = null;
        try
        {
            var plan = ForecastPlan.Of(Outline.Preprocessing);
            Table[] whole = ForecastPreparation.OpenTables(options, TableReading.Of(Outline.Preprocessing));
            share = whole[0].ShareOf(options.Group);
            Table[] tables = [share, .. whole.Skip(1).Select(test => test.ShareOf(options.Group, keepsColumns: false))];
            OwnedSeries rows = SeriesFiles.Read(tables, plan.Group, plan.Time, plan.TargetColumn, plan.PerPeriod, Candidates);
            if (ComputeDigest(share, rows) != Digest) return null;
            TimeSeries[] series = SeriesFiles.Divide(plan, rows, notice: null);
            return new(plan, Outline, [.. series.OrderBy(static one => one.Name, StringComparer.Ordinal)]);
        }
        catch (InvalidDataException)
        {
            // Changed files may not even be readable as before. If they are bad, deciding anew says why.
            return null;
        }
        finally
        {
            share?.Release();
        }
    }
}
