using System.Runtime.CompilerServices;
using Skein.Preprocessing.Csv;
using static Skein.Preprocessing.Inputs.CategorySpellings;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Finds identifiers that spell one whole number in two ways: pandas writes 1002 as 1002.0, and a spreadsheet 0042 as 42. They are not
/// merged, since versions and article codes may differ in just that. Users' names are not kept, so an instance samples the padded ones.
/// </summary>
internal sealed class NumberSpellings
{
    private const int Sampled = 256;

    private readonly SortedList<ulong, string> sample = [];
    private ulong bound = ulong.MaxValue;

    /// <summary>Returns two of some distinct names that spell one number; null if there are none.</summary>
    public static (string, string)? Find(string[] names)
    {
        var padded = names.Where(static name => TrimZeros(name) != name).ToLookup(static name => TrimZeros(name));
        foreach (string name in padded.Count == 0 ? [] : names)
        {
            if (padded[TrimZeros(name)].FirstOrDefault(other => other != name) is { } twin) return (name, twin);
        }

        return null;
    }

    public static Notice Warn(string column, (string First, string Second) names) => new(
        NoticeCode.SuspectIdentifiers,
        $"in '{column}', {CellText.Quote(names.First)} and {CellText.Quote(names.Second)} count as different identifiers: if they are "
        + "the same, write such numbers alike in all data");

    /// <summary>Keeps the padded names with the smallest hashes, so the sample does not depend on the order of the rows.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public void Add(Identifier user, ReadOnlySpan<char> name)
    {
        if (user.Hash >= bound || TrimZeros(name).Length == name.Length || sample.ContainsKey(user.Hash)) return;
        sample.Add(user.Hash, name.ToString());
        if (sample.Count <= Sampled) return;
        bound = sample.GetKeyAtIndex(Sampled);
        sample.RemoveAt(Sampled);
    }

    /// <summary>Returns a sampled name and its plain spelling, if any rank has a user of that one. Collective.</summary>
    public (string, string)? FindAmong(IdentifierIndex users, ReadingGroup group)
    {
        string[] all =
        [
            .. group.AllGather(sample.Values.ToArray()).SelectMany(static names => names).Distinct()
                .OrderBy(static name => Identifier.Of(name).Hash).Take(Sampled),
        ];
        int found = group.Concat(Array.FindLastIndex(all, name => users.Find(Identifier.Of(TrimZeros(name))) >= 0)).Max();
        return found < 0 ? null : (all[found], TrimZeros(all[found]));
    }
}
