using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing;

/// <summary>A <see cref="FittedTable"/> that has no window, without its files, preprocessing and roles. Serializable.</summary>
internal sealed record TableFit(
    TableNotation Training, TableNotation? Test, ColumnSpec[] Columns, int WeightIndex, int[] OwnRows, MeanWeights? Weights, bool IsFold)
{
    public static TableFit Of(FittedTable table)
    {
        ColumnSpec[] columns = [.. table.Columns];
        // JSON leaves out a column's internal properties.
        int weightIndex = Array.FindIndex(columns, static column => column.IsWeight);
        TableNotation? test = table.Test is null ? null : TableNotation.Of(table.Test);
        return new(TableNotation.Of(table.Table), test, columns, weightIndex, table.OwnRows, table.Weights, table.IsFold);
    }

    /// <summary>Opens the same rank's share of the same files again. Collective.</summary>
    /// <exception cref="InvalidDataException">The hosts' data differ.</exception>
    public FittedTable Restore(OpenedTables files, ReadingGroup group, TablePreprocessor preprocessor, RowRole[][] rolesByClass)
    {
        Table training = Training.OpenShare(files.Training, group);
        Table? test = Test?.OpenShare(files.Test!, group);
        ColumnSpec[] columns = [.. Columns.Select((column, at) => column with { IsWeight = at == WeightIndex })];
        return new(training, test, columns, preprocessor, ValidationSplit.OfShare(rolesByClass), OwnRows)
        {
            Weights = Weights,
            IsFold = IsFold,
        };
    }
}

/// <summary>The decisions about a table's cells that a preparation has added to the job's options. Serializable.</summary>
internal sealed record TableNotation(
    JsonNode? Trained, IReadOnlyList<ColumnSpec> InitialInputs, IReadOnlyDictionary<string, ColumnUnit> Units,
    IReadOnlyDictionary<string, string[]> GapWords, IReadOnlyDictionary<int, bool?> DateOrders)
{
    public static TableNotation Of(Table table) => new(
        table.Options.Trained?.ToJson(), table.Options.InitialInputs, table.SettledUnits, table.SettledGapWords, table.DateOrders.Settled);

    /// <summary>Returns this rank's share of a table in this notation, for a single pass. Collective.</summary>
    public Table OpenShare(Table whole, ReadingGroup group)
    {
        Table share = whole.ForRetraining(TableReading.FromJson(Trained), InitialInputs).ShareOf(group, keepsColumns: false);
        foreach ((string column, ColumnUnit unit) in Units) share.SettleUnit(column, unit);
        foreach ((string column, string[] words) in GapWords) share.SettleGapWords(column, words);
        foreach ((int column, bool? isDayFirst) in DateOrders) share.DateOrders.Settle(column, isDayFirst);
        return share;
    }
}
