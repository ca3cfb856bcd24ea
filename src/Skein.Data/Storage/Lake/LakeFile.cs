using Apache.Arrow;

namespace Skein.Data.Storage.Lake;

/// <summary>The log's description of a data file. A column that is neither stored nor a partition column is missing.</summary>
/// <param name="Columns">The table's columns.</param>
/// <param name="Partition">The partition values, by physical name. They replace the file's own.</param>
/// <param name="Deleted">The file's deleted rows, or null.</param>
internal sealed record LakeFile(DeltaField[] Columns, IReadOnlyDictionary<string, string?> Partition, DeletionVector? Deleted)
{
    /// <summary>Whether partition values have their declared types. Otherwise they stay as the log spells them.</summary>
    public bool TypesPartitionValues { get; init; }

    public bool IsPartition(DeltaField column) => column.IsPartition || Partition.ContainsKey(column.PhysicalName);

    /// <summary>Returns the cells of a column that the file does not supply.</summary>
    /// <exception cref="InvalidDataException">A partition value does not have its column's type.</exception>
    public Cells Fill(DeltaField column, int rows, string file)
    {
        string? text = Partition.GetValueOrDefault(column.PhysicalName);
        return TypesPartitionValues ? PartitionValue.Repeat(column, text, rows, file) : Cells.Constant(text);
    }

    /// <summary>Returns the stored fields that supply columns of the table, in the file's order.</summary>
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
            if (at < 0 || IsPartition(column) || found.TryAdd(at, column)) continue;
            throw new InvalidDataException(
                $"{file} has one field for the columns '{found[at].Name}' and '{column.Name}' of its Delta Lake table: rename one of them");
        }

        return ([.. found.Keys], [.. found.Values]);
    }
}
