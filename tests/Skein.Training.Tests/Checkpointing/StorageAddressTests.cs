using Skein.Training.Checkpointing;
using Skein.Training.Data;

namespace Skein.Training.Tests;

public sealed class StorageAddressTests
{
    [Theory]
    [InlineData("s3://me:hunter2@bucket/run")]
    [InlineData("gs://me:hunter2@bucket/run")]
    [InlineData("postgresql://me:hunter2@127.0.0.1:1/db")]
    public void A_URL_becomes_no_folder_and_its_password_is_not_shown(string url)
    {
        Action[] calls =
        [
            () => _ = new FolderStorage(url), () => _ = new CheckpointOptions(url), () => _ = new CheckpointSource(url),
            () => SafeTensors.Write(url, []), () => SafeTensors.WriteSharded(url, [], 1), () => SafeTensors.Read(url),
            () => PyTorchFile.Read(url), () => TableFile.Read(url),
            () => S3Storage.Open(url, new Uri("http://127.0.0.1:1"), TimeSpan.FromSeconds(1)),
        ];
        Assert.All(calls, static call => Assert.DoesNotContain("hunter2", Assert.Throws<ArgumentException>(call).ToString()));
        Assert.False(Directory.Exists(url.Split('/')[0]));
    }
}
