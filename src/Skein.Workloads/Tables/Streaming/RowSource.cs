using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>The encoded rows that this rank holds, from a prepared table or from the cache.</summary>
/// <param name="Preprocessor">Encodes them.</param>
/// <param name="Splits">The training, validation and, with test data, test rows.</param>
/// <param name="IsLarge">Whether several ranks would divide the table.</param>
/// <param name="Report">Describes the whole table.</param>
/// <param name="Keys">The keys of the rows that this rank owns.</param>
/// <param name="CopyTo">Works like <see cref="RowEncoding.Run"/>.</param>
internal sealed record RowSource(
    TablePreprocessor Preprocessor, RowPlacement[] Splits, bool IsLarge, DataReport Report, SplitKeys Keys,
    Func<RowSink?, CancellationToken, uint> CopyTo)
{
    public RowFormat Format { get; } = new(Preprocessor);

    /// <summary>The rules that prepared the rows. They also choose the order in which an epoch reads them.</summary>
    public required DataRuleSet Rules { get; init; }

    /// <inheritdoc cref="PreparedTable.Decisions"/>
    public TableDecisions? Decisions { get; init; }

    /// <summary>Where the rows are stored, once <see cref="CopyTo"/> has run; null unless lost rows may be read again.</summary>
    public RowIndex? Index { get; init; }

    /// <summary>The number of different values of each column.</summary>
    public Dictionary<string, long> DistinctValues { get; init; } = [];

    /// <summary>About the bytes of parsed columns that all ranks hold until <see cref="CopyTo"/> ends; null for cached rows.</summary>
    public long? ParsedBytes { get; init; }

    public long Bytes => OffsetOf(Splits.Length);

    /// <summary>Moves the keys of a table to the ranks that own their rows. Collective.</summary>
    public static RowSource Of(PreparedTable table, RowPlacement[] splits, RowIndex? index, Func<bool> isUnchanged)
    {
        ReadingGroup group = table.Table.Group;
        SplitKeys keys = table.Keys;
        var report = DataReport.Of(table);
        if (group.Size > 1)
        {
            RowKeys[] moved = [.. splits.Select((rows, split) => rows.Move(table.Keys.Of((RowRole)split), group))];
            keys = new(role => moved[Math.Min((int)role, moved.Length - 1)]);
        }

        return new(table.Preprocessor, splits, table.IsLarge, report, keys, PlanEncoding(table.Fitted, splits, index, isUnchanged))
        {
            Rules = table.Rules,
            Decisions = table.Decisions,
            Index = index,
            DistinctValues = table.Profile.Columns.ToDictionary(static column => column.Name, static column => column.Distinct),
            ParsedBytes = group.Size * (table.Table.ParsedBytes + (table.TestData?.ParsedBytes ?? 0)),
        };
    }

    /// <summary>Returns the <see cref="CopyTo"/> of rows that are still to be encoded.</summary>
    public static Func<RowSink?, CancellationToken, uint> PlanEncoding(
        FittedTable table, RowPlacement[] splits, RowIndex? index, Func<bool> isUnchanged)
    {
        return Encode;

        uint Encode(RowSink? sink, CancellationToken cancellationToken)
        {
            uint checksum = RowEncoding.Run(table, splits, sink, index, cancellationToken);
            table.Table.Release();
            table.Test?.Release();
            return table.Table.Group.Run(isUnchanged).Contains(false) ? throw RowEncoding.Changed() : checksum;
        }
    }

    /// <summary>Returns the number of bytes of the splits before one.</summary>
    public long OffsetOf(int split) => Splits.Take(split).Sum(static rows => (long)rows.Held) * Format.Bytes;
}
