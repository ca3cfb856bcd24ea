using System.Globalization;
using Azure.Storage.Blobs;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Settings;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Cli.Tests.Faults;

/// <summary>Metrics that grow in a bucket of a real server, behind a proxy that counts the uploaded bytes.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "Unix")]
public sealed class GrowingLogTests : IDisposable
{
    private const string Url = $"s3://{S3Server.Bucket}/week";
    private const string Name = "metrics.jsonl";
    private const string LengthHeader = "Content-Length:";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-growing-").FullName;
    private readonly Dictionary<string, string?> variables = [];
    private int step;

    private string Metrics => Path.Combine(folder, Name);

    public void Dispose()
    {
        foreach ((string name, string? value) in variables) Environment.SetEnvironmentVariable(name, value);
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task Records_are_uploaded_once_and_outlive_a_killed_job()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        await using var proxy = new FaultyS3Proxy(server);
        foreach ((string name, string? value) in S3Server.Credentials) SetVariable(name, value);
        string endpoint = $"{proxy.Endpoint}";
        CheckpointStorage storage = CheckpointLocation.Open(Url, endpoint);
        var uploader = new RunUploader(folder, storage);
        foreach (int lines in (int[])[6000, 200, 200, 400, 100, 100])
        {
            Append(lines);
            uploader.Upload(isFinal: false);
        }

        Assert.Equal(6800 * 1000, storage.Files("")[Name]);
        AssertCopyIsCurrent();

        // That job is killed. The next one finds its last lines, and completes the object.
        await new StagedRun(Url, endpoint).RunAsync(staging =>
        {
            File.AppendAllText(Path.Combine(staging, Name), Append(100));
            return Task.FromResult(0);
        });
        byte[] recorded = File.ReadAllBytes(Metrics);
        Assert.True(recorded.AsSpan().SequenceEqual(storage.ReadAll("", Name, storage.Files("")[Name])));
        Assert.Empty(storage.Files($"{Name}.tail"));
        Assert.InRange(CountUploadedBytes(proxy), recorded.Length, 1.02 * recorded.Length);

        // Another run's file of the same length must not be continued by this one's segment.
        Append(100);
        uploader.Upload(isFinal: false);
        File.Delete(Metrics);
        Append(7100);
        storage.Write("", Name, new MemoryStream(File.ReadAllBytes(Metrics)));
        AssertCopyIsCurrent();

        File.Delete(Metrics);
        Append(1);
        uploader.Upload(isFinal: false);
        Assert.Empty(storage.Files($"{Name}.tail"));

        void AssertCopyIsCurrent()
        {
            using var copy = RunCopy.OfRecords(Url, endpoint);
            Assert.True(File.ReadAllBytes(Metrics).AsSpan().SequenceEqual(File.ReadAllBytes(Path.Combine(copy.Path, Name))));
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_large_blob_is_extended_by_a_block()
    {
        await using AzuriteServer? server = await AzuriteServer.StartAsync();
        Assert.SkipWhen(server is null, AzuriteServer.Missing);
        string connection = AzuriteServer.Connection(server.Port);
        SetVariable("AZURE_STORAGE_CONNECTION_STRING", connection);
        await new BlobContainerClient(connection, "runs", new(BlobClientOptions.ServiceVersion.V2021_12_02)).CreateAsync();
        CheckpointStorage storage = CheckpointLocation.Open("az://runs/week", null);
        var uploader = new RunUploader(folder, storage);
        Append(34_000);
        uploader.Upload(isFinal: false);

        Append(3);
        Assert.Equal(3000, uploader.Upload(isFinal: true));
        Assert.True(File.ReadAllBytes(Metrics).AsSpan().SequenceEqual(storage.ReadAll("", Name, storage.Files("")[Name])));
    }

    [Fact]
    public async Task A_file_that_grows_during_its_upload_has_no_part_after_a_short_one()
    {
        using var file = new GrowingFile();
        file.SetLength(100);
        Assert.Equal([100], await Bucket.SendPartsAsync(file, static (_, bytes) => Task.FromResult(bytes.Length)));
    }

    private static double CountUploadedBytes(FaultyS3Proxy proxy) => proxy.Requests.SelectMany(static request => request.Headers)
        .Where(static header => header.StartsWith(LengthHeader, StringComparison.OrdinalIgnoreCase))
        .Sum(static header => double.Parse(header.AsSpan(LengthHeader.Length), CultureInfo.InvariantCulture));

    private void SetVariable(string name, string? value)
    {
        variables[name] = Environment.GetEnvironmentVariable(name);
        Environment.SetEnvironmentVariable(name, value);
    }

    private string Append(int lines)
    {
        string text = string.Concat(Enumerable.Range(0, lines).Select(_ => $$"""{"step":{{++step}}}""".PadRight(999) + '\n'));
        File.AppendAllText(Metrics, text);
        return text;
    }

    private sealed class GrowingFile : MemoryStream
    {
        public override int Read(Span<byte> buffer)
        {
            SetLength(200);
            return base.Read(buffer);
        }
    }
}
