using System.Runtime.InteropServices;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Migrations;

/// <summary>Collects one embedding table's updated rows from the server checkpoints of release 3c5282c.</summary>
/// <param name="spec">The table in today's model.</param>
internal sealed class SavedTable(EmbeddingSpec spec)
{
    // A row's values are followed by the optimizer's vectors for it.
    private readonly SortedDictionary<long, (long Updates, float[] Values)> rows = [];

    /// <summary>Reads one shard's rows.</summary>
    /// <param name="reader">Positioned at the number of rows.</param>
    /// <param name="saved">The table as it was saved.</param>
    /// <param name="stateVectors">The number of optimizer vectors per row.</param>
    /// <exception cref="InvalidDataException">The rows are damaged, or of a table with another shape.</exception>
    public void Read(BinaryReader reader, EmbeddingSpec saved, int stateVectors)
    {
        // That release's matrix factorization had a row for each context bias; today's has the same numbers in longer rows.
        bool isRegrouped = saved is { Dimension: 1, InitialDeviation: 0 } && saved.Rows == spec.Rows * spec.Dimension;
        if (!isRegrouped && (saved.Rows, saved.Dimension) != (spec.Rows, spec.Dimension))
        {
            throw new InvalidDataException(
                $"table '{spec.Name}' was saved as [{saved.Rows}, {saved.Dimension}], but is [{spec.Rows}, {spec.Dimension}] here");
        }

        for (int count = reader.ReadInt32(); count > 0; count--)
        {
            (long id, long updates) = (reader.ReadInt64(), reader.ReadInt64());
            if (id < 0 || id >= saved.Rows) throw new InvalidDataException($"table '{spec.Name}' has no row {id}");
            (long row, long column) = Math.DivRem(id, spec.Dimension / saved.Dimension);
            if (!rows.TryGetValue(row, out var kept)) kept = (0, new float[spec.Dimension * (1 + stateVectors)]);
            for (int vector = 0; vector <= stateVectors; vector++)
            {
                reader.ReadExactly(MemoryMarshal.AsBytes(kept.Values.AsSpan((vector * spec.Dimension) + (int)column, saved.Dimension)));
            }

            rows[row] = (Math.Max(kept.Updates, updates), kept.Values);
        }
    }

    /// <summary>Returns the rows as a current checkpoint stores them.</summary>
    public IEnumerable<StateTensor> State() => rows.Count == 0 ? [] :
    [
        Part("table.ids", tensor(rows.Keys.ToArray())),
        Part("table.updates", tensor(rows.Values.Select(static row => row.Updates).ToArray())),
        Part("table.rows", tensor(rows.Values.SelectMany(static row => row.Values).ToArray()).reshape(rows.Count, -1)),
    ];

    private StateTensor Part(string kind, Tensor value) => new(kind, spec.Name, value, Placement.Whole(value.shape));
}
