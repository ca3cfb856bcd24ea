namespace Skein.Data.Images;

/// <summary>
/// Pairs the images of a shard with its labels, wherever they lie in it. An image takes the label with its stem, as in <c>cat.1.jpg</c>
/// and <c>cat.1.cls</c>, or else the one with its key, which ends at the first dot, as in <c>1.input.jpg</c> and <c>1.output.cls</c>.
/// </summary>
/// <remarks>Names are kept as hashes, so that a shard of many images needs no string for each.</remarks>
internal sealed class ShardLabels
{
    private readonly List<(Names Names, string? Folder)> images = [];
    private readonly Dictionary<ulong, (string Label, ulong Member)> byStem = [];
    private readonly List<Names> dottedLabels = [];
    private readonly List<string> overwritten = [];
    private readonly HashSet<string> spellings = [];

    /// <summary>Returns the one instance of a label that all of its images share.</summary>
    public static string Intern(HashSet<string> known, string label)
    {
        if (known.TryGetValue(label, out string? first)) return first;
        known.Add(label);
        return label;
    }

    /// <param name="name">The member's name.</param>
    /// <param name="folder">The last folder in that name, or null.</param>
    public void AddImage(string name, string? folder) => images.Add((Names.Of(name), folder is null ? null : Intern(spellings, folder)));

    /// <summary>Adds a label, which replaces an earlier one with the same stem.</summary>
    public void AddLabel(string name, string label)
    {
        var names = Names.Of(name);
        ulong member = Identifier.Of(name).Hash;
        bool isRepeated = byStem.TryGetValue(names.Stem, out (string Label, ulong Member) earlier) && earlier.Member == member;
        if (isRepeated && earlier.Label != label) overwritten.Add(name);
        byStem[names.Stem] = (Intern(spellings, label), member);
        if (names.Stem != names.Key) dottedLabels.Add(names);
    }

    /// <summary>Returns the label of each image in order, or null.</summary>
    /// <exception cref="InvalidDataException">Samples with different labels have the same name.</exception>
    public string?[] Pair()
    {
        // An archive of class folders has no label members.
        if (byStem.Count == 0) return [.. images.Select(static image => image.Folder)];
        if (overwritten.Count > 0) RefuseRepeatedSamples();
        Dictionary<ulong, string> byKey = CollectSharedLabels();
        return [.. images.Select(image => FindByStem(image.Names.Stem) ?? FindByKey(image.Names.Key))];

        string? FindByKey(ulong key) => FindByStem(key) ?? byKey.GetValueOrDefault(key);
    }

    /// <summary>Returns the <see cref="ImageEntry.Origin"/> of each image in order.</summary>
    public ulong[] FindOrigins()
    {
        ulong[] samples = [.. images.Select(image => IsOwnSample(image.Names) ? image.Names.Stem : image.Names.Key)];
        ulong[] sorted = [.. samples];
        Array.Sort(sorted);
        HashSet<ulong> shared = [.. sorted.Where((sample, at) => at > 0 && sample == sorted[at - 1])];
        return Array.ConvertAll(samples, sample => shared.Contains(sample) ? sample : CellKeys.Missing);

        // cat.1.jpg and cat.2.jpg are two samples, unless one label serves both.
        bool IsOwnSample(Names names) => names.IsNumbered && (byStem.Count == 0 || byStem.ContainsKey(names.Stem));
    }

    private string? FindByStem(ulong stem) => byStem.GetValueOrDefault(stem).Label;

    // A label with the stem of an image is that image's alone.
    private Dictionary<ulong, string> CollectSharedLabels()
    {
        Dictionary<ulong, string> byKey = [];
        if (dottedLabels.Count == 0) return byKey;
        HashSet<ulong> imageStems = [.. images.Select(static image => image.Names.Stem)];
        foreach (Names label in dottedLabels.Where(label => !imageStems.Contains(label.Stem))) byKey[label.Key] = byStem[label.Stem].Label;
        return byKey;
    }

    // A label that was appended for one image corrects the earlier one.
    private void RefuseRepeatedSamples()
    {
        HashSet<ulong> repeatedKeys =
            [.. images.CountBy(static image => image.Names).Where(static name => name.Value > 1).Select(static name => name.Key.Key)];
        if (overwritten.Find(label => repeatedKeys.Contains(Names.Of(label).Key)) is not { } repeated) return;
        throw new InvalidDataException($"several samples have a member {repeated}, with different labels: give each sample its own key");
    }

    private readonly record struct Names(ulong Stem, ulong Key, bool IsNumbered)
    {
        public static Names Of(string name)
        {
            int keyLength = name.IndexOf('.', name.LastIndexOf('/') + 1);
            ReadOnlySpan<char> stem = name.AsSpan(0, name.LastIndexOf('.'));
            return new(Identifier.Of(stem).Hash, Identifier.Of(stem[..keyLength]).Hash, stem[keyLength..].ContainsAnyInRange('0', '9'));
        }
    }
}
