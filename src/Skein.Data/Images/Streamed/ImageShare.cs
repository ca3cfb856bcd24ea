using Skein.Data.Preprocessing;

namespace Skein.Data.Images.Streamed;

/// <summary>A rank's range of a split's images. Every method is collective, and its result does not depend on the ranks.</summary>
/// <param name="Local">This rank's images, in order.</param>
/// <param name="Starts">The index of each rank's first image, followed by the number of all.</param>
/// <param name="Owners">The ranks.</param>
internal sealed record ImageShare(IndexedImage[] Local, long[] Starts, ReadingGroup Owners)
{
    /// <summary>The number of images on all ranks.</summary>
    public long Count => Starts[^1];

    /// <summary>The index of this rank's first image.</summary>
    public long First => Starts[Owners.Rank];

    public static ImageShare Of(IndexedImage[] local, ReadingGroup owners) => new(local, owners.Starts(local.Length), owners);

    /// <summary>Indexes this rank's parts.</summary>
    /// <exception cref="InvalidDataException">A shard is truncated or damaged.</exception>
    public static ImageShare Index(ImagePart[] parts, ImageAccess access, string? groupColumn, ReadingGroup owners)
    {
        var images = new IndexedImage[parts.Length][];
        owners.Together(() => access.ForEach(parts.Length, at => images[at] = parts[at].Index(access, groupColumn)));
        return Of([.. images.SelectMany(static ofPart => ofPart)], owners);
    }

    /// <summary>Returns the images that a condition on their local position selects, and the others.</summary>
    public (ImageShare Selected, ImageShare Others) Divide(Func<int, bool> selects)
    {
        ImageShare selected = Of([.. Local.Where((_, at) => selects(at))], Owners);
        if (selected.Count == 0) return (selected, this);
        return (selected, Of([.. Local.Where((_, at) => !selects(at))], Owners));
    }

    /// <summary>Returns the images that have a role.</summary>
    public ImageShare Select(RowRole[] roles, RowRole role) => Of([.. Local.Where((_, at) => roles[at] == role)], Owners);

    /// <summary>Returns the number of images with each label, without the unlabeled ones.</summary>
    public Dictionary<string, long> CountLabels()
    {
        Dictionary<string, long> total = [];
        foreach ((string label, int count) in Owners.AllGather(CountLocalLabels()).SelectMany(static counts => counts))
        {
            total[label] = total.GetValueOrDefault(label) + count;
        }

        return total;
    }

    /// <summary>Returns the same for this rank's images. Not collective.</summary>
    public Dictionary<string, int> CountLocalLabels() =>
        Local.Select(static image => image.Label).OfType<string>().CountBy(static label => label).ToDictionary();

    /// <summary>Returns a number that changes with the images, their labels and their order.</summary>
    public uint ComputeChecksum()
    {
        ulong local = 0;
        for (int at = 0; at < Local.Length; at++)
        {
            local += ValidationSplit.Mix(Local[at].Fingerprint + Identifier.Of(Local[at].Label).Hash + (ulong)(First + at));
        }

        return (uint)Owners.Total((uint)local);
    }

    /// <summary>Returns the path of the first image, of one or more.</summary>
    public string FindFirstPath() => Owners.AllGather(Local.FirstOrDefault()?.FindPath()).OfType<string>().First();

    /// <summary>Returns this rank's images of a <see cref="Sample"/> of so many. Not collective.</summary>
    public IndexedImage[] ListSampled(int count)
    {
        IEnumerable<long> places = Enumerable.Range(0, count).Select(at => (at * Count / count) - First);
        return [.. places.Where(place => place >= 0 && place < Local.Length).Select(place => Local[place])];
    }

    /// <summary>Returns evenly spaced images, each of which only its <see cref="ImageEntry.Owner"/> can read. Not collective.</summary>
    /// <param name="max">Their number, unless there are fewer.</param>
    /// <param name="heldBytes">The most bytes to keep after their first reading.</param>
    public ImageEntry[] Sample(int max, long heldBytes)
    {
        var sample = new ImageEntry[Math.Min(max, Count)];
        int owner = 0;
        for (int at = 0; at < sample.Length; at++)
        {
            long index = at * Count / sample.Length;
            while (index >= Starts[owner + 1]) owner++;
            sample[at] = owner == Owners.Rank ? Open(Local[index - First]) : new ImageEntry("", null);
            sample[at].Owner = owner;
            if (owner == Owners.Rank) sample[at].Group = Local[index - First].Group;
        }

        return sample;

        ImageEntry Open(IndexedImage image)
        {
            heldBytes -= image.Length;
            if (heldBytes < 0) return image.ToEntry();
            var encoded = new Lazy<byte[]>(image.Read);
            return image.ToEntry(() => encoded.Value);
        }
    }
}
