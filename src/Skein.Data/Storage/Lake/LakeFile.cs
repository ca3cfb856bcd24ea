using Apache.Arrow;

namespace Skein.Data;

/// <summary>The log's description of a data file. A column that the file does not store has its partition's value, or is missing.</summary>
/// <param name="Columns">The table's columns.</param>
/// <param name="Partition">The partition values, by physical name.</param>
/// <param name="Deleted">The file's deleted rows, or null.</param>
internal sealed record LakeFile(DeltaField[] Columns, IReadOnlyDictionary<string, string?> Partition, DeletionVector? Deleted)
{
    /// <summary>Returns the stored fields that are columns of the table, in the file's order.</summary>
    /// <exception cref="InvalidDataException">The fields cannot be matched to the columns.</exception>
    public (int[] Fields, DeltaField[] Declared) Match(IReadOnlyList<Field> stored, string file)
    {
        if (Columns is [{ Id: not null }, ..] && stored.All(static field => DeltaField.ReadId(field) is null))
        {
            throw new InvalidDataException($"{file} has no field ids, but its Delta Lake table maps columns by id: write the table again");
        }

        SortedDictionary<int, DeltaField> found = [];
        foreach ((int at, DeltaField column) in DeltaField.Locate(Columns, stored).Zip(Columns))
        {
            if (at < 0 || found.TryAdd(at, column)) continue;
            throw new InvalidDataException(
                $"{file} has one field for the columns '{found[at].Name}' and '{column.Name}' of its Delta Lake table: rename one of them");
        }

        return ([.. found.Keys], [.. found.Values]);
    }
}
