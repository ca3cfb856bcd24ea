using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Trainings whose checkpoints are in a bucket, of a real server.</summary>
[Trait("Part", "clusters")]
public sealed class BucketTests
{
    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_training_goes_on_from_a_bucket_with_other_workers()
    {
        await using S3Server? server = await S3Server.StartAsync();
        Assert.SkipWhen(server is null, S3Server.Missing);
        string directory = Directory.CreateTempSubdirectory("skein-bucket-").FullName;
        string[] place = [$"s3://{S3Server.Bucket}/digits", "--s3-endpoint", server.Endpoint.OriginalString];
        string[] train = ["train", "--run-dir", directory, "--checkpoint-dir", .. place];
        try
        {
            await RunAsync([.. train, "--workers", "2", "--strategy", "sharded", "--max-steps", "20", "--checkpoint-every", "20"]);
            JsonElement resumed = await RunAsync([.. train, "--max-steps", "30", "--resume"]);
            Assert.Equal((20, 30), (resumed.GetProperty("resumed_from_step").GetInt64(), resumed.GetProperty("steps").GetInt64()));
            JsonElement checkpoints = (await RunAsync(["checkpoint", "verify", .. place])).GetProperty("checkpoints");
            Assert.True(Assert.Single(checkpoints.EnumerateArray()).GetProperty("sound").GetBoolean());
        }
        finally
        {
            Directory.Delete(directory, recursive: true);
        }
    }

    private static async Task<JsonElement> RunAsync(params string[] arguments)
    {
        await using var process = SkeinProcess.Start([.. S3Server.Credentials], [.. arguments, "--json"]);
        int code = await process.ExitAsync();
        Assert.True(code == 0, string.Join('\n', process.Errors));
        using JsonDocument json = JsonDocument.Parse(process.Output[^1]);
        return json.RootElement.Clone();
    }
}
