using Skein.Data.Preprocessing;
using Skein.Data.Schemas;
using Skein.Data.Tables.Inference;
using Skein.Federated.Devices.Statistics;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>The columns with which a party answers the statistics if it has groups. Each group is one row of them.</summary>
/// <remarks>
/// Every count that meets a threshold is therefore one of groups. A group's row depends on that group alone, so the bound on one row's
/// influence, on which differential privacy rests, holds for the group.
/// </remarks>
internal static class GroupColumns
{
    /// <param name="schema">The schema.</param>
    /// <param name="table">The party's table, which has groups.</param>
    /// <param name="rows">Its training rows.</param>
    /// <param name="hasNoise">Whether a group may count for only as many categories or tokens as one row.</param>
    public static LocalColumns Of(DataSchema schema, SchemaRows table, int[] rows, bool hasNoise)
    {
        Group[] groups = [.. rows.GroupBy(row => table.Groups![row], static (name, own) => new Group(name, [.. own]))];
        var columns = new LocalColumns(groups.Length);
        foreach ((string name, Func<int, double> read) in ColumnPooling.ListNumbers(schema, table))
        {
            double[] values = Array.ConvertAll(groups, group => group.Draw(read));
            // Fewer values than rows tell the coordinator that the column needs a flag for missing values.
            bool hidesGaps = !hasNoise && !values.Any(double.IsNaN) && rows.Any(row => double.IsNaN(read(row)));
            if (hidesGaps) values[0] = double.NaN;
            columns.AddNumbers(name, values);
            columns.AddUngrouped(name, rows.Select(read));
        }

        foreach ((SchemaColumn column, Func<int, IEnumerable<string>> read) in ColumnPooling.ListTokens(schema, table))
        {
            int maxPerGroup = hasNoise ? ColumnPooling.CountMaxTokens(column) : int.MaxValue;
            columns.AddTokens(column.Name, groups.Select(group => group.Rotate().SelectMany(read)), maxPerGroup);
            if (rows.Any(row => !read(row).Any())) columns.MarkEmptyCell(column.Name);
        }

        return columns;
    }

    private sealed class Group(string name, int[] rows)
    {
        private readonly ulong key = ValidationSplit.Mix(DistinctSample.HashText(name));

        /// <summary>Returns one of the group's values, at random but the same in every process; NaN if it has none.</summary>
        public double Draw(Func<int, double> read)
        {
            double[] values = [.. rows.Select(read).Where(static value => !double.IsNaN(value)).Order()];
            return values is [] ? double.NaN : values[key % (ulong)values.Length];
        }

        /// <summary>Returns the rows from a random one on, so that a limit on tokens does not prefer the first visits.</summary>
        public int[] Rotate()
        {
            int first = (int)(key % (ulong)rows.Length);
            return [.. rows[first..], .. rows[..first]];
        }
    }
}
