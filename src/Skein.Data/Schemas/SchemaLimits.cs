using Skein.Preprocessing.Schemas;

namespace Skein.Data.Schemas;

/// <summary>Compares the schema of a coordinator's job with the one that a site has accepted.</summary>
internal static class SchemaLimits
{
    /// <summary>Returns the first way in which a job asks for more than was accepted; null if it asks for the same or less.</summary>
    /// <exception cref="InvalidDataException">A schema is invalid.</exception>
    public static string? FindExcess(DataSchema asked, DataSchema accepted) =>
        SchemaTerms.Parse(asked.ToJson(), "the job's schema").FindExcess(SchemaTerms.Parse(accepted.ToJson(), "the accepted schema"));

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
}
