using Skein.Data.Preprocessing.Stages;
using Skein.Data.Tables;

namespace Skein.Data.Preprocessing;

/// <summary>The part of a <see cref="PreparedTable"/> that encodes a rank's rows. A <see cref="TableFit"/> restores it.</summary>
/// <param name="Table">The rank's training and validation rows.</param>
/// <param name="Test">Its test data, read like the training data; or null.</param>
/// <param name="Columns">See <see cref="PreparedTable.Columns"/>.</param>
/// <param name="Preprocessor">The fitted preprocessing.</param>
/// <param name="Split">Has the roles of the rank's rows.</param>
/// <param name="OwnRows">The numbers of its training, validation and usable test rows.</param>
internal sealed record FittedTable(
    Table Table, Table? Test, IReadOnlyList<ColumnSpec> Columns, TablePreprocessor Preprocessor, ValidationSplit Split, int[] OwnRows)
{
    /// <summary>The units of the encoded weights; null if the rows have none.</summary>
    public MeanWeights? Weights { get; init; }

    public bool IsFold { get; init; }

    public int CountOwn(RowRole role) => OwnRows[(int)role];

    /// <summary>Like <see cref="PreparedTable.Read"/>, but first tells <paramref name="begin"/> where each batch is stored.</summary>
    public IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> Read(Action<RowBlock>? begin) =>
        Read((RowRole.Training, RowRole.Validation), Weights?.Training, begin);

    /// <summary>Reads and encodes the rows of the fold, or else those of any test data.</summary>
    public IEnumerable<EncodedRows> ReadTest(Action<RowBlock>? begin = null)
    {
        // The rows of all folds are scored together, so their weights keep their common unit.
        if (IsFold) return Read((RowRole.Test, RowRole.Test), Weights is null ? null : 1, null).Select(static batch => batch.Rows);
        return Test is null ? [] : ReadTestData(Test, begin);
    }

    private IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> Read(
        (RowRole Min, RowRole Max) chosen, double? unitWeight, Action<RowBlock>? begin)
    {
        var places = Columns.Index().ToDictionary(static column => column.Item.Name, static column => column.Index);
        IEnumerable<ColumnSpec> weightAndTarget = unitWeight is null ? [] : Columns.TakeLast(2);
        int[] used = [.. Preprocessor.Inputs.Concat(weightAndTarget).Select(column => places[column.Name])];
        var targets = new TargetReader(Preprocessor.Target);
        Func<double, RowRole> nextRole = Split.StartRoles(Table.Name);
        foreach (TableBatch batch in Table.Read(Columns))
        {
            (LabeledRows all, RowPlaces stored) = LabeledRows.WithPlaces(batch, targets, Table.Options);
            RowRole[] roles = Array.ConvertAll(all.Targets, nextRole.Invoke);
            if (roles.Length > 0) begin?.Invoke(RowBlock.Of(stored, roles));
            LabeledRows rows = all with { Columns = Array.ConvertAll(used, column => all.Columns[column]) };
            rows = Preprocessor.ApplyPadding(rows, Table.Options);
            foreach ((EncodedRows, bool[]) chunk in Preprocessor.EncodeChosen(rows, roles, chosen, unitWeight)) yield return chunk;
        }
    }

    private IEnumerable<EncodedRows> ReadTestData(Table data, Action<RowBlock>? begin)
    {
        foreach ((LabeledRows rows, RowPlaces stored) in Preprocessor.ReadPlaced(data))
        {
            if (rows.Targets.Length > 0) begin?.Invoke(RowBlock.Of(stored, Array.ConvertAll(rows.Targets, static _ => RowRole.Test)));
            foreach (LabeledRows chunk in rows.Chunks(Preprocessor.Width)) yield return Preprocessor.EncodeWeighted(chunk, Weights?.Test);
        }
    }
}
