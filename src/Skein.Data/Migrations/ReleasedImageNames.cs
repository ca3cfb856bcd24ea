using Skein.Data.Images.Volumes;

namespace Skein.Data.Migrations;

/// <summary>The listing of images up to data rules 5, which ignores every scan that is not named <c>.dcm</c>.</summary>
internal static class ReleasedImageNames
{
    /// <summary>Returns whether those rules ignore a listed file.</summary>
    public static bool Ignores(string name) => ScanNames.IsScan(name) && !name.EndsWith(".dcm", StringComparison.OrdinalIgnoreCase);

    /// <summary>Returns the listed files that some rules read. No release trained on scans alone, so all rules read such a set.</summary>
    public static IEnumerable<string> Filter(IEnumerable<string> names, DataRuleSet? rules)
    {
        if (rules is not { ListsScansAmongImages: false } || names.All(ScanNames.IsScan)) return names;
        return names.Where(static name => name == "" || !Ignores(name));
    }
}
