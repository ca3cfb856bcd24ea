using Skein.Data.Csv;

namespace Skein.Data.Schemas;

/// <summary>Compares the schema of a coordinator's job with the one that a site has accepted.</summary>
internal static class SchemaLimits
{
    /// <summary>Returns the first way in which a job asks for more than was accepted; null if it asks for the same or less.</summary>
    public static string? FindExcess(DataSchema asked, DataSchema accepted)
    {
        bool hasSameTarget = asked.Target.Name == accepted.Target.Name && asked.Target.Type == accepted.Target.Type;
        if (!hasSameTarget) return $"it has {DescribeTarget(asked)}, not {DescribeTarget(accepted)}";
        if (asked.Image != accepted.Image) return "it has another 'image' field";
        if (asked.MinimumCount < accepted.MinimumCount) return $"its min_count is {asked.MinimumCount}, below {accepted.MinimumCount}";

        // Names match exactly, because a table may have two columns that differ only in their letter case.
        var allowed = accepted.Inputs.Append(accepted.Target).ToDictionary(static column => column.Name);
        return asked.Inputs.Append(asked.Target)
            .Select(column => FindExcess(column, allowed.GetValueOrDefault(column.Name)))
            .FirstOrDefault(static excess => excess is not null);
    }

    /// <summary>Returns whether a coordinator may split a site's rows by some columns. The held-out sums then describe them.</summary>
    /// <param name="columns">A name, or names between commas.</param>
    /// <param name="accepted">The site's schema; null if it accepts any.</param>
    /// <param name="ignored">The site's ignored columns, each entry like <paramref name="columns"/>.</param>
    public static bool AllowsSplit(string columns, DataSchema? accepted, IEnumerable<string> ignored)
    {
        string[] names = columns.Split(',');
        HashSet<string> withheld = [.. ignored.SelectMany(static entry => entry.Split(',')).Select(NameLookup.Simplify)];
        if (withheld.Overlaps(names.Select(NameLookup.Simplify))) return false;
        return accepted is null || names.All(name => accepted.Inputs.Any(input => input.Name == name));
    }

    private static string? FindExcess(SchemaColumn asked, SchemaColumn? accepted)
    {
        if (accepted is null) return $"it reads the column '{asked.Name}'";
        if (asked.Type != accepted.Type) return $"it reads '{asked.Name}' as {asked.Type.ToName()}, not {accepted.Type.ToName()}";
        if (asked.Length > accepted.Length) return $"its length of '{asked.Name}' is {asked.Length}, above {accepted.Length}";
        if (asked.HasTime && !accepted.HasTime) return $"it reads the time of day of '{asked.Name}'";

        // A listed value is learned however rare it is, so it would evade min_count.
        string? added = asked.Values.Except(accepted.Values).FirstOrDefault();
        return added is null ? null : $"it lists the further value '{added}' of '{asked.Name}'";
    }

    private static string DescribeTarget(DataSchema schema) =>
        schema.HasTarget ? $"the {schema.Target.Type.ToName()} target '{schema.Target.Name}'" : "no target";
}
