using Skein.Data.Tables;

namespace Skein.Workloads.FineTuning;

/// <summary>A row of examples before it is parsed.</summary>
/// <param name="Cells">Its cells in the <see cref="ExampleReader.Columns"/>.</param>
/// <param name="Group">The hash of its group.</param>
/// <param name="Places">The lines of its batch.</param>
/// <param name="Index">Its index in that batch.</param>
internal readonly record struct ExampleRow(string?[] Cells, ulong Group, RowPlaces Places, int Index)
{
    /// <summary>Returns a text that differs between any two rows with different content, wherever they are stored.</summary>
    public string Describe() => $"{Group} {string.Join(',', Cells.Select(static cell => cell?.Length))} {string.Concat(Cells)}";
}
