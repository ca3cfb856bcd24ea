using System.Buffers.Binary;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Federated.Devices.Scoring;
using Skein.Preprocessing.Schemas;

namespace Skein.Edge.Federation;

/// <summary>
/// Holds out a fifth of a device's rows, each by a hash of its own inputs. So duplicates share a side, and a row keeps its side when others
/// are added or expire, and in later trainings.
/// </summary>
/// <param name="schema">Names the inputs.</param>
/// <param name="client">Returns the device's number, without which the whole fleet would hold out a common combination of values.</param>
/// <param name="data">All of the device's rows.</param>
/// <remarks>
/// Inputs that repeat in more than a fifth of the rows are trained on, or a lone device might never learn one of its few cases. Privacy
/// allows that, because it protects an edge device as a whole.
/// </remarks>
internal sealed class RowHoldOut(SchemaTerms schema, Func<int> client, LocalData data)
{
    private const int FewestRepeats = 5, BatchSize = 1024;

    private readonly string[] inputs = schema.Image is null
        ? [.. schema.Inputs.Select(static column => column.Name).Order(StringComparer.Ordinal)]
        : [RawInputs.Image];

    private ulong[]? dominant;

    /// <summary>Returns whether each row is held out.</summary>
    /// <exception cref="InvalidDataException">A row lacks an input.</exception>
    public bool[] Find(Rows rows)
    {
        dominant ??= schema.Image is null ? FindDominant() : [];
        return Array.ConvertAll(Hash(rows), hash => IsDrawn(hash) && !dominant.Contains(hash));
    }

    private static bool IsDrawn(ulong hash) => hash % CompactQuery.HeldOutOneIn == 0;

    private ulong[] FindDominant()
    {
        Dictionary<ulong, long> repeats = [];
        long rows = 0;
        foreach (ulong hash in data.Read(Hash, BatchSize).SelectMany(static hashes => hashes))
        {
            rows++;
            if (IsDrawn(hash)) repeats[hash] = repeats.GetValueOrDefault(hash) + 1;
        }

        long fewest = Math.Max(FewestRepeats, (rows / CompactQuery.HeldOutOneIn) + 1);
        return [.. repeats.Keys.Where(hash => repeats[hash] >= fewest)];
    }

    private ulong[] Hash(Rows rows)
    {
        Cells[] columns = Array.ConvertAll(inputs, name => rows[name]);
        byte[] separator = BitConverter.GetBytes(client());
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        Span<byte> digest = stackalloc byte[SHA256.HashSizeInBytes];
        var hashes = new ulong[rows.Count];
        for (int row = 0; row < hashes.Length; row++)
        {
            foreach (Cells column in columns)
            {
                hash.AppendData(MemoryMarshal.AsBytes(column.Text(row)));
                hash.AppendData(separator);
            }

            hash.GetHashAndReset(digest);
            hashes[row] = BinaryPrimitives.ReadUInt64LittleEndian(digest);
        }

        return hashes;
    }
}
