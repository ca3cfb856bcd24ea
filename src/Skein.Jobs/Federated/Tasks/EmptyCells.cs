using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Statistics;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Schemas;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>Applies <see cref="SchemaColumn.MayBeEmpty"/>.</summary>
/// <remarks>
/// Where the schema does not say, the sites' exact statistics decide. Under differential privacy there are none, and one row must not
/// decide the features of the others, so every such column may be empty. A flag that is always 0 changes no prediction, whereas a missing
/// flag can cost all of a model's accuracy.
/// </remarks>
internal static class EmptyCells
{
    /// <summary>Returns the schema in which every column that the statistics cannot judge may be empty. Booleans have none.</summary>
    public static DataSchema Complete(DataSchema schema, bool isPrivate) =>
        Change(schema, column => column.MayBeEmpty ?? (isPrivate || column.Type == ColumnType.Boolean ? true : null));

    /// <summary>Returns the schema that sites receive. They learn of empty cells from <see cref="SiteSettings"/>.</summary>
    public static DataSchema Omit(DataSchema schema) => Change(schema, static _ => null);

    /// <summary>Returns the inputs that the schema calls never empty; null for none.</summary>
    public static string[]? ListNeverEmpty(DataSchema schema)
    {
        string[] names = [.. from column in schema.Inputs where column.MayBeEmpty == false select column.Name];
        return names is [] ? null : names;
    }

    /// <summary>Records in a description which columns may be empty, for the types whose encoders do not show it.</summary>
    public static ModelDescription Mark(ModelDescription description, DataSchema schema, PooledStatistics statistics)
    {
        HashSet<string> mayBeEmpty = [.. from one in schema.Inputs where ColumnPooling.MayBeEmpty(one, statistics) select one.Name];
        JsonObject preprocessing = description.Preprocessing!.DeepClone().AsObject();
        foreach (JsonNode encoder in preprocessing["columns"]!.AsArray().OfType<JsonNode>())
        {
            bool showsIt = (string?)encoder["type"] is "number" or "datetime" or "category";
            if (!showsIt && mayBeEmpty.Contains((string)encoder["name"]!)) encoder[SchemaFields.MayBeEmpty] = true;
        }

        return description with { Preprocessing = preprocessing };
    }

    /// <summary>Warns of a party's empty cells in the columns that the schema calls never empty. It sends nothing.</summary>
    public static void Check(SchemaRows rows, IReadOnlyList<string>? neverEmpty)
    {
        foreach ((SchemaColumn column, Column cells) in rows.Schema.Inputs.Zip(rows.Inputs))
        {
            if (neverEmpty?.Contains(column.Name) != true || rows.Withheld.Contains(column.Name)) continue;
            int empty = Enumerable.Range(0, cells.Length).Count(cells.IsMissing);
            if (empty > 0) NoticeLog.Raise(NoticeCode.SiteDifference, SchemaFields.DescribeEmptyCells(column.Name, empty));
        }
    }

    /// <summary>Names the columns that may be empty by the schema, but not in an initial model, whose features cannot change.</summary>
    public static void CheckInitial(DataSchema schema, ModelDescription initial)
    {
        string[] lacking =
        [
            .. from monitor in ColumnMonitor.Of(initial.Preprocessing!, TableReading.Of(initial.Preprocessing))
               where !monitor.ExpectsMissing && schema.Inputs.Any(column => column.Name == monitor.Name && column.MayBeEmpty == true)
               select monitor.Name,
        ];
        if (lacking is []) return;
        NoticeLog.Raise(NoticeCode.MissingValues,
            $"the model of --init-from keeps its features, so '{SchemaFields.MayBeEmpty}' has no effect for "
            + NameLookup.List(lacking));
    }

    private static DataSchema Change(DataSchema schema, Func<SchemaColumn, bool?> choose) =>
        schema with { Columns = [.. schema.Columns.Select(column => column with { MayBeEmpty = choose(column) })] };
}
