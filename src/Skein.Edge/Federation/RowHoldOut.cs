using System.Buffers.Binary;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Data.Schemas;
using Skein.Edge.Inputs;
using Skein.Federated.Devices;

namespace Skein.Edge.Federation;

/// <summary>
/// Holds out a fifth of a device's rows, each by a hash of its own inputs. So duplicates share a side, and a row keeps its side when others
/// are added or expire, and in later trainings.
/// </summary>
/// <param name="schema">Names the inputs.</param>
/// <param name="client">Returns the device's number, without which the whole fleet would hold out a common combination of values.</param>
internal sealed class RowHoldOut(SchemaTerms schema, Func<int> client)
{
    private readonly string[] inputs = schema.Image is null
        ? [.. schema.Inputs.Select(static column => column.Name).Order(StringComparer.Ordinal)]
        : [RawInputs.Image];

    /// <summary>Returns whether each row is held out.</summary>
    /// <exception cref="InvalidDataException">A row lacks an input.</exception>
    public bool[] Find(Rows rows)
    {
        Cells[] columns = Array.ConvertAll(inputs, name => rows[name]);
        byte[] separator = BitConverter.GetBytes(client());
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        Span<byte> digest = stackalloc byte[SHA256.HashSizeInBytes];
        var heldOut = new bool[rows.Count];
        for (int row = 0; row < heldOut.Length; row++)
        {
            foreach (Cells column in columns)
            {
                hash.AppendData(MemoryMarshal.AsBytes(column.Text(row)));
                hash.AppendData(separator);
            }

            hash.GetHashAndReset(digest);
            heldOut[row] = BinaryPrimitives.ReadUInt64LittleEndian(digest) % CompactQuery.HeldOutOneIn == 0;
        }

        return heldOut;
    }
}
