using Skein.Federated.Privacy;

namespace Skein.Jobs.Federated.Data;

/// <summary>Gives each declared group of a simulation to one client, as a patient belongs to one hospital.</summary>
internal static class ClientGroups
{
    /// <summary>Returns each client's samples. A partition by class takes the class of a group's first sample.</summary>
    /// <param name="split">The partition.</param>
    /// <param name="classes">Each sample's class.</param>
    /// <param name="areClasses">False for a regression.</param>
    /// <param name="groups">Each sample's group; null for none.</param>
    public static IReadOnlyList<IReadOnlyList<int>> Divide(ClientSplit split, long[] classes, bool areClasses, int[]? groups)
    {
        if (groups is null || split.Overlaps) return split.Divide(classes, areClasses);
        int[][] members = [.. Enumerable.Range(0, groups.Length).GroupBy(sample => groups[sample], static (_, own) => own.ToArray())];
        if (members.Length < split.Clients) return split.Divide(classes, areClasses);
        IReadOnlyList<IReadOnlyList<int>> owned = split.Divide(Array.ConvertAll(members, own => classes[own[0]]), areClasses);
        return [.. owned.Select(own => own.SelectMany(group => members[group]).ToArray())];
    }

    /// <summary>Warns of groups that lie at several clients, each of which counts them.</summary>
    /// <exception cref="UsageException">The run has the privacy of samples, which would not hold for those groups.</exception>
    public static void CheckOverlap(IReadOnlyList<IReadOnlyList<int>> clients, int[] groups, PrivacyScope? privacy)
    {
        int divided = clients.SelectMany(own => own.Select(sample => groups[sample]).Distinct())
            .CountBy(static group => group).Count(static group => group.Value > 1);
        if (divided == 0) return;
        string finding = $"{Plural.Count(divided, "group")} of --group-column {Plural.Choose(divided, "lies", "lie")} at several clients";
        const string Remedy = "use fewer clients, or a --partition that keeps groups whole";
        if (privacy == PrivacyScope.Samples) throw new UsageException($"{finding}, so epsilon would not protect them: {Remedy}");
        // The number comes from the data, so the code is one that a private run does not publish.
        NoticeLog.Raise(NoticeCode.GroupLeakage, $"{finding}, and each client counts them towards min_count: {Remedy}");
    }
}
