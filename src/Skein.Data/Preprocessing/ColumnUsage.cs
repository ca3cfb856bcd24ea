using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Preprocessing;

/// <summary>What a job does with each column of its table. A column is in exactly one of the two dictionaries.</summary>
/// <param name="Used">The type of each input, and the role of each other column that is read, such as <c>target</c>.</param>
/// <param name="LeftOut">For each remaining column, the reason in a few words.</param>
internal sealed record ColumnUsage(Dictionary<string, string> Used, Dictionary<string, string> LeftOut)
{
    /// <summary>Returns this usage with some inputs left out, because they do not help the model.</summary>
    public ColumnUsage Without(IReadOnlyList<string> unhelpful) => new(
        Used.ExceptBy(unhelpful, static column => column.Key).ToDictionary(),
        LeftOut.Keys.Union(unhelpful).ToDictionary(static name => name, name => unhelpful.Contains(name) ? "no effect" : LeftOut[name]));

    /// <summary>Sorts the columns of a table.</summary>
    /// <param name="table">Has the columns.</param>
    /// <param name="uses">Names in any spelling, with their types or roles. The first use counts, and absent columns are skipped.</param>
    /// <param name="ignored">The entries of <c>--ignore</c>.</param>
    /// <param name="profile">The inferred types, if there are any.</param>
    public static ColumnUsage Of(
        Table table, IEnumerable<(string? Name, string Use)> uses, IEnumerable<string> ignored, TableProfile? profile = null)
    {
        Dictionary<string, string> used = [];
        foreach ((string? name, string use) in uses)
        {
            if (name is not null && table.FindColumn(name) is { } column) used.TryAdd(column, use);
        }

        HashSet<string?> unwanted = [.. ColumnRoles.SplitLists(ignored, table).Select(table.FindColumn)];
        var profiles = (profile?.Columns ?? []).ToDictionary(static column => column.Name);
        return new(used, table.ColumnNames.Except(used.Keys).ToDictionary(static name => name, Explain));

        string Explain(string name) => unwanted.Contains(name) ? "ignored" : profiles.GetValueOrDefault(name) switch
        {
            { Type: ColumnType.Identifier } => "identifier",
            { Distinct: <= 1 } => "constant",
            _ => "not an input",
        };
    }

    /// <summary>Sorts the columns of a prepared table, given those that its model reads.</summary>
    public static ColumnUsage Of(TableDraft draft, IEnumerable<(string Name, ColumnType Type)> inputs)
    {
        ColumnRoles roles = draft.Roles;
        (string?, string)[] uses =
        [
            (roles.Target, "target"),
            .. inputs.Select(static input => (input.Name, input.Type.ToName())),
            .. draft.Table.ColumnsIn(roles.Group).Select(static name => (name, "group")),
            (roles.Time, "time"),
            (roles.Weight, "weight"),
        ];
        return Of(draft.Table, uses, draft.Plan.Roles.Ignored, draft.Profile);
    }
}
