using System.Buffers.Binary;
using System.Security.Cryptography;
using System.Text;
using Skein.Data;
using Skein.Data.Preprocessing.Splitting;
using Skein.Jobs.Federated.Data;

namespace Skein.Jobs.Federated.Sites;

/// <summary>The hashes by which a <see cref="SiteHistory"/> recognizes rows. Stored histories depend on their values.</summary>
internal static class RowHashes
{
    /// <summary>The key that marks a training whose rows had groups.</summary>
    public static long GroupMark { get; } = Hash(["group"]);

    /// <summary>Returns the keys of a row and its group.</summary>
    /// <remarks>Keys omit the label, or exactly those duplicates that contradict a fitted row would be left to score.</remarks>
    public static IEnumerable<long> ListKeys(PartySamples samples, int row)
    {
        if (samples.Rows is { } table)
        {
            yield return HashCells(table.Inputs, row);
            if (table.Withheld is not []) yield return HashCells(table.OriginalInputs, row);
        }
        else
        {
            yield return samples.Hashes![row];
        }

        if (HashGroup(samples, row) is { } group) yield return group;
    }

    public static IEnumerable<long> ListKeys(Selection? side) => side?.Rows.SelectMany(row => ListKeys(side.Samples, row)) ?? [];

    public static long HashCells(Column[] columns, int row) => Hash([.. columns.Select(column => column.Format(row))]);

    public static long? HashGroup(PartySamples samples, int row)
    {
        if (!samples.HasImageGroups) return samples.Rows?.Groups?[row] is [_, ..] group ? Hash(["group", group]) : null;
        ulong key = samples.Images![row].Entry.Group;
        return key == CellKeys.Missing ? null : unchecked((long)key);
    }

    /// <summary>Returns the hash of a row with its label.</summary>
    public static long HashRow(PartySamples samples, int row)
    {
        if (samples.Rows is not { } table) return samples.Hashes![row];
        return Hash([.. table.Inputs.Select(column => column.Format(row)), $"{BitConverter.DoubleToInt64Bits(table.Targets[row]):x}"]);
    }

    private static long Hash(string?[] cells) =>
        BinaryPrimitives.ReadInt64LittleEndian(SHA256.HashData(Encoding.UTF8.GetBytes(string.Join('\0', cells))));
}
