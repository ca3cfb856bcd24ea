using System.Text.Json;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Tables;

namespace Skein.ParameterServer.Shards;

/// <summary>The contents of one shard: slices of dense parameters, one behind the other in memory, and its part of each table.</summary>
internal sealed record ShardLayout(IReadOnlyList<ParameterSlice> Slices, IReadOnlyList<TableSpec> Tables)
{
    /// <summary>Stands in a push for a slice whose gradients have been sent before it.</summary>
    public const byte SentAhead = 2;

    private const int PieceElements = 1 << 18;

    /// <summary>The number of dense values.</summary>
    public long DenseLength { get; } = Slices?.Sum(static slice => (long)(slice?.Length ?? 0)) ?? 0;

    public long DenseBytes => DenseLength * sizeof(float);

    /// <summary>
    /// Tells whether a slice is among those that are <paramref name="present"/>, a byte for each; all are where there are no
    /// bytes.
    /// </summary>
    public static bool Has(byte[] present, int slice) => present.Length == 0 || present[slice] != 0;

    /// <summary>The bytes of the values of the slices that are <paramref name="present"/>.</summary>
    public long BytesOf(byte[] present) =>
        Slices.Index().Where(slice => Has(present, slice.Index)).Sum(static slice => (long)slice.Item.Length * sizeof(float));

    /// <summary>Returns the places of the values of the slices that are <paramref name="present"/>, in pieces that fit a cache.</summary>
    public IEnumerable<(long Start, int Length)> Places(byte[] present)
    {
        long start = 0;
        foreach ((int index, ParameterSlice slice) in Slices.Index())
        {
            for (int offset = 0; Has(present, index) && offset < slice.Length; offset += PieceElements)
            {
                yield return (start + offset, Math.Min(PieceElements, slice.Length - offset));
            }

            start += slice.Length;
        }
    }

    public byte[] ToBytes() => JsonSerializer.SerializeToUtf8Bytes(this);

    /// <exception cref="InvalidDataException">It is not a layout.</exception>
    public static ShardLayout Parse(ReadOnlySpan<byte> bytes)
    {
        try
        {
            ShardLayout? layout = JsonSerializer.Deserialize<ShardLayout>(bytes);
            if (layout is not { Slices: not null, Tables: not null }
                || layout.Slices.Any(static slice => slice is not { Parameter: not null, Length: >= 0, Start: >= 0 })
                || layout.Tables.Any(static table => table is not { Name: not null }))
            {
                throw new InvalidDataException(
                    "invalid parameter layout: it has no slices or tables, or one of them has no name or a negative length");
            }

            return layout;
        }
        catch (Exception error) when (error is JsonException or NotSupportedException or ArgumentException)
        {
            // A table checks its own numbers.
            throw new InvalidDataException(
                error is ArgumentException ? $"invalid parameter layout: {error.Message}"
                    : "invalid parameter layout: it is not JSON", error);
        }
    }

    /// <summary>Says in words how <paramref name="asked"/> differs from this layout; null when it does not.</summary>
    public string? Difference(ShardLayout asked)
    {
        foreach (ParameterSlice slice in asked.Slices)
        {
            ParameterSlice? known = Slices.FirstOrDefault(held => held.Parameter == slice.Parameter && held.Start == slice.Start);
            if (known is null) return $"the server has no slice of parameter '{slice.Parameter}' that starts at element {slice.Start}";
            if (known.Length != slice.Length)
            {
                return
                    $"parameter '{slice.Parameter}' has {slice.Length} elements from offset {slice.Start} on the worker, but "
                    + $"{known.Length} on the server";
            }
        }

        foreach (TableSpec table in asked.Tables)
        {
            TableSpec? known = Tables.FirstOrDefault(held => held.Name == table.Name);
            if (known is null) return $"the server has no table '{table.Name}'";
            if (known != table) return $"table '{table.Name}' is {table} on the worker, but {known} on the server";
        }

        return asked.Slices.SequenceEqual(Slices) && asked.Tables.SequenceEqual(Tables)
            ? null
            : $"the number or order of slices and tables differs: the worker has {asked.Slices.Count} slices and {asked.Tables.Count} "
                + $"tables, the server {Slices.Count} and {Tables.Count}";
    }
}
