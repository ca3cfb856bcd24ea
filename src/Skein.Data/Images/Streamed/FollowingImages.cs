namespace Skein.Data.Images.Streamed;

/// <summary>Finds the images that are stored right after some others: next in their shard, or next by name in a folder.</summary>
internal static class FollowingImages
{
    /// <summary>Returns at most one of the candidates for each of the images that the ranks pass. Collective.</summary>
    public static ImageShare Find(ImageShare candidates, IndexedImage[] images)
    {
        HashSet<(ImagePart, int)> places = [.. images.Select(static image => (image.Part, image.Number + 1))];
        HashSet<string> names = FindNextNames(candidates, images);
        return ImageShare.Of(Array.FindAll(candidates.Local, Follows), candidates.Owners);

        bool Follows(IndexedImage image) => GetName(image) is { } name ? names.Contains(name) : places.Contains((image.Part, image.Number));
    }

    // A folder's files are dealt by their hashes, so any rank may have the next one.
    private static HashSet<string> FindNextNames(ImageShare candidates, IndexedImage[] images)
    {
        string[] local = [.. images.Select(GetName).OfType<string>()];
        var ofRanks = candidates.Owners.AllGather(local);
        string[] sorted = [.. ofRanks.SelectMany(static names => names).Order(StringComparer.Ordinal)];
        string[] nearest = KeepNext(sorted, candidates.Local.Select(GetName).OfType<string>());
        var nearestOfRanks = candidates.Owners.AllGather(nearest);
        return [.. KeepNext(sorted, nearestOfRanks.SelectMany(static names => names))];
    }

    /// <summary>Returns the first candidate after each of the sorted names.</summary>
    private static string[] KeepNext(string[] sorted, IEnumerable<string> candidates)
    {
        var next = new string?[sorted.Length];
        foreach (string candidate in candidates)
        {
            int found = Array.BinarySearch(sorted, candidate, StringComparer.Ordinal);
            int previous = found >= 0 ? found : ~found - 1;
            if (previous < 0) continue;
            if (next[previous] is null || string.CompareOrdinal(candidate, next[previous]) < 0) next[previous] = candidate;
        }

        return [.. next.OfType<string>()];
    }

    private static string? GetName(IndexedImage image) => (image.Part as FolderPart)?.GetName(image);
}
