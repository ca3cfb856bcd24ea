using Skein.Data;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs;

/// <summary>Reads tables and images from S3 and Azure, with the same credentials, retries and timeouts as checkpoints.</summary>
/// <remarks>
/// Tables, image folders and WebDataset shards can be an object, a prefix or a pattern, also for <c>--test-data</c> and
/// <c>--calibration-data</c>. Objects are cached until their ETag changes, and a change during a download is an error. A later start
/// downloads only the missing pieces.
/// </remarks>
public static class S3Data
{
    /// <summary>
    /// Makes <see cref="Table.Open(string, TableOptions?)"/>, image sets and predictors accept <c>s3://</c>, <c>az://</c> and
    /// other Azure URLs. Reading one needs the package <c>Skein.Training.S3</c> or <c>Skein.Training.Azure</c>.
    /// </summary>
    /// <param name="endpoint">The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</param>
    public static void Register(string? endpoint = null)
    {
        var store = new BucketStore(endpoint);
        foreach (BucketService service in BucketService.All)
        {
            // A program may have registered its own store for Azure.
            foreach (string scheme in service.Schemes.Where(scheme => service.HasEndpoint || ObjectStore.Of($"{scheme}://") is null))
            {
                ObjectStore.Register(scheme, store);
            }
        }

        if (ObjectStore.Of("https://") is null) ObjectStore.Register("https", store);
    }

    /// <summary>Returns the endpoint from which the run that trained a model read its data; null if it recorded none.</summary>
    /// <param name="modelFolder">The <c>model</c> folder of a run directory.</param>
    public static string? EndpointOfRun(string modelFolder)
    {
        try
        {
            return JobSpec.Load(RunFiles.OfModel(Path.Combine(modelFolder, ".."), RunFiles.Job)).S3Endpoint;
        }
        catch (Exception error) when (error is UsageException or InvalidDataException)
        {
            return null;
        }
    }
}
