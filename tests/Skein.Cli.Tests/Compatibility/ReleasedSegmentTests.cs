using System.Net;
using System.Security.Cryptography;
using System.Text.Json;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Jobs.RemoteRuns;
using Skein.TestKit;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Today's download appends the segments that a killed job of a release has left in its bucket.</summary>
public sealed class ReleasedSegmentTests
{
    [Fact]
    public void Downloaded_metrics_have_the_lines_of_the_released_segments()
    {
        using var files = new ReleaseScenario("02aeea03/log-segments");
        RecordedCommand written = Assert.Single(files.For("bucket"));
        var bucket = new UnpackedBucket(files.PathOf("run"));
        BucketFile metrics = bucket.Find(written.Command, bucket.Timeouts)!;

        RunMirror.Download(bucket, metrics, files.PathOf("copy"));

        byte[] copy = File.ReadAllBytes(files.PathOf($"copy/{written.Command}"));
        Assert.True(copy.Length > metrics.Length, "no segment was appended");
        string sha256 = Convert.ToHexStringLower(SHA256.HashData(copy));
        written.AssertMatches(JsonSerializer.Serialize(new { length = copy.Length, sha256 }));
    }

    /// <summary>Serves a folder as a read-only bucket, since an S3 server takes seconds to start.</summary>
    private sealed class UnpackedBucket(string folder)
        : Bucket("s3://runs", "", new BucketTimeouts(TimeSpan.FromMinutes(1)), NullLogger.Instance)
    {
        public override string AccessSettings => "";

        protected override (string Code, string Message) MissingBucket => ("", "");

        public override (HttpStatusCode Status, string? Code)? AnswerOf(Exception? error) => null;

        public override async Task<BucketDownload.Connection> GetAsync(
            string key, long offset, long end, string? version, CancellationToken token)
        {
            byte[] content = await File.ReadAllBytesAsync(Path.Combine(folder, key), token);
            var range = new MemoryStream(content[(int)offset..(int)Math.Min(end, content.Length)]);
            return new(range, range, "", null, range.Length);
        }

        protected override Task<BucketListing> ListAsync(BucketQuery query, CancellationToken token)
        {
            var listed = new DirectoryInfo(Path.Combine(folder, query.Start));
            FileInfo[] files = listed.Exists ? listed.GetFiles() : [];
            BucketFile[] objects = Array.ConvertAll(
                files, file => new BucketFile(query.Start + file.Name, file.Length, "", file.LastWriteTimeUtc));
            return Task.FromResult(new BucketListing(objects, []));
        }

        protected override Task PutAsync(string key, byte[] bytes, WriteCondition? condition, BucketTimeouts limits) =>
            throw new NotSupportedException();

        protected override Task WriteInPartsAsync(string key, Stream content) => throw new NotSupportedException();

        protected override Task<bool> TryAppendAsync(BucketFile file, Stream content) => throw new NotSupportedException();

        protected override Task DeleteAsync(string key, BucketTimeouts limits) => throw new NotSupportedException();
    }
}
