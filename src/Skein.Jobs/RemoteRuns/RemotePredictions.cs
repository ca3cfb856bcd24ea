using Skein.Data.Prediction;
using Skein.Data.Tables.Writing;

namespace Skein.Jobs.RemoteRuns;

/// <summary>Writes predictions to an object store, for hosts whose disks do not outlive the job.</summary>
internal static class RemotePredictions
{
    // Objects cannot be renamed together, so this marks a complete set of parts, as in Spark.
    private const string Marker = "_SUCCESS";

    /// <summary>Uploads one object, or one part from each rank once all are complete. Returns the number of rows. Collective.</summary>
    public static long Write(Predictor predictor, string data, string url, string? endpoint, PredictionOptions options, bool asParts)
    {
        int slash = url.LastIndexOf('/');
        (CheckpointStorage storage, string name) = (CheckpointLocation.Open(url[..slash], endpoint), url[(slash + 1)..]);
        // Listing also finds wrong credentials before the work starts.
        string[] earlier = [.. storage.Files(name).Keys.Except([Marker])];
        PartFolder.Check(name, earlier);
        ReadingGroup group = options.Group;
        string[] parts = [.. Enumerable.Range(0, group.Size).Select(rank => PartFolder.NameOf(name, rank))];
        using var local = new TemporaryDirectory("skein-predictions-");
        string file = local.PathOf(parts[group.Rank]);
        long rows = predictor.PredictShare(data, url, options, write => group.Run(() => write(file)).Sum());
        using FileStream content = File.OpenRead(file);
        if (!asParts)
        {
            storage.Write("", name, content);
            return rows;
        }

        OnFirstRank(() =>
        {
            // Readers would take the earlier output of one process instead of the parts.
            if (storage.AsBucket!.ListObjects(name).FirstOrDefault()?.Key == name) storage.Delete("", [name]);
            storage.Delete(name, [Marker, .. earlier.Except(parts)]);
        });
        group.Together(() => storage.Write(name, parts[group.Rank], content));
        OnFirstRank(() => storage.Write(name, Marker, Stream.Null));
        return rows;

        void OnFirstRank(Action change) => group.Together(group.Rank == 0 ? change : static () => { });
    }
}
