using System.Runtime.CompilerServices;
using Skein.Preprocessing.Csv;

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

    /// <summary>Returns two spellings of one number, of which <paramref name="names"/> has the first; null if there are none.</summary>
    public static (string, string)? Find(string[] names, IEnumerable<string> known)
    {
        var padded = names.Concat(known).Where(static name => Plain(name).Length < name.Length)
            .ToLookup(static name => Plain(name).ToString());
        if (padded.Count == 0) return null;
        HashSet<string> plain = [.. known.Where(padded.Contains)];
        foreach (string name in names)
        {
            string number = Plain(name).ToString();
            if (name != number && plain.Contains(number)) return (name, number);
            if (padded[number].FirstOrDefault(other => other != name) is { } twin) return (name, twin);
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
        if (user.Hash >= bound || Plain(name).Length == name.Length || sample.ContainsKey(user.Hash)) return;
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
        int found = group.Concat(Array.FindLastIndex(all, name => users.Find(Identifier.Of(Plain(name))) >= 0)).Max();
        return found < 0 ? null : (all[found], Plain(all[found]).ToString());
    }

    /// <summary>Removes the leading zeros and the decimal zeros of a whole number. Any other name is returned as it is.</summary>
    private static ReadOnlySpan<char> Plain(ReadOnlySpan<char> name)
    {
        if (name is not (['0', ..] or [.., '0'])) return name;
        ReadOnlySpan<char> digits = name.TrimEnd('0') is [.. var whole, '.' or ','] ? whole : name;
        return digits.IsEmpty || digits.ContainsAnyExceptInRange('0', '9') ? name : digits[^Math.Max(1, digits.TrimStart('0').Length)..];
    }
}
