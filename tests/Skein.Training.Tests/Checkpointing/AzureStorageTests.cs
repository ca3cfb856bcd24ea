using Azure.Storage.Blobs;
using Azure.Storage.Blobs.Models;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.TestKit;
using Skein.Training.Azure;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Tests;

/// <summary>Checkpoints in Azurite.</summary>
[Trait("Tier", "Full")]
public sealed class AzureStorageTests(AzureStorageTests.Fixture azure) : BucketTests, IClassFixture<AzureStorageTests.Fixture>
{
    protected override int Port => azure.Port;

    protected override string Url => "az://checkpoints";

    [Fact]
    public void A_wrong_key_is_refused_and_not_shown()
    {
        var error = Assert.Throws<IOException>(() => AzureStorage.FromClient(Client(Port, key: "hunter22")).Folders());
        Assert.Contains($"{Url} was denied", error.Message, StringComparison.Ordinal);
        Assert.DoesNotContain("hunter22", error.ToString(), StringComparison.Ordinal);
    }

    [Fact]
    public void A_missing_container_is_not_taken_for_an_empty_one()
    {
        Bucket storage = AzureStorage.FromClient(Client(Port, "absent")).AsBucket!;
        Assert.Contains("az://absent", Assert.Throws<FileNotFoundException>(() => storage.ListFolder("")).Message);
        Assert.Throws<IOException>(() => storage.Delete(Step, ["a"]));
    }

    [Fact]
    public void An_upload_in_blocks_survives_lost_responses()
    {
        int requests = 0;
        Proxy.Fault = _ => Interlocked.Increment(ref requests) switch { 1 => S3Fault.Busy, 4 => S3Fault.LoseResponse, _ => S3Fault.None };
        byte[] content = Bytes(Multipart);
        Open(Patient).Write(Step, "a", new MemoryStream(content));
        Assert.Equal(2, Proxy.Requests.Count(static request => request.Target.Contains("blocklist", StringComparison.Ordinal)));
        Assert.True(content.AsSpan().SequenceEqual(Read(Open(Patient, Port), "a", Multipart)));
    }

    [Fact]
    public void A_Data_Lake_directory_is_no_file_and_goes_with_its_last_file()
    {
        const string Name = "a b%3D+é#.parquet";
        BlobClient directory = Client(Port).GetBlobClient($"{Prefix}/{Step}");
        var mark = new Dictionary<string, string> { ["hdi_isfolder"] = "true" };
        directory.Upload(BinaryData.Empty, new BlobUploadOptions { Metadata = mark });
        Bucket storage = Open(Patient, Port);
        storage.Write(Step, Name, new MemoryStream([7]));
        BucketFile file = Assert.Single(storage.ListObjects(""));
        using var download = new BucketDownload(storage, file.Key, 0, 1, file.Version);
        Assert.Equal(($"{Step}/{Name}", 7), (file.Key, download.ReadByte()));
        storage.Delete(Step, [Name]);
        Assert.False(directory.Exists().Value);
    }

    private protected override Bucket Open(BucketTimeouts timeouts, int port) =>
        new AzureContainer(Client(port), Url, Prefix, timeouts, NullLogger.Instance) { LockBeat = TimeSpan.FromSeconds(1) };

    private static BlobContainerClient Client(int port, string container = "checkpoints", string? key = null) =>
        new(AzuriteServer.Connection(port, key), container, AzureStorage.ClientOptions());

    /// <summary>One server with one container for all tests.</summary>
    public sealed class Fixture : IAsyncLifetime
    {
        private AzuriteServer? server;

        public int Port
        {
            get
            {
                Assert.SkipWhen(server is null, AzuriteServer.Missing);
                return server.Port;
            }
        }

        public async ValueTask InitializeAsync()
        {
            server = await AzuriteServer.StartAsync();
            if (server is not null) await Client(server.Port).CreateAsync();
        }

        public ValueTask DisposeAsync() => server?.DisposeAsync() ?? default;
    }
}
