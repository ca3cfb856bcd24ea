using System.Text.Json;
using Skein.TestKit;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
public sealed class IdleOptionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-idle-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--target label --model linear", "--activation-checkpointing")]
    [InlineData("--task anomaly", "--activation-checkpointing")]
    [InlineData("--target label --model trees", "--activation-checkpointing --detect-anomaly")]
    public async Task An_option_that_cannot_change_the_model_gets_a_note(string job, string options)
    {
        string[] train = ["train", TaskSamples.Table(folder), .. job.Split(' '), "--max-steps", "2", "--run-dir", $"{folder}/run"];
        string[] idle = options.Split(' ');

        JsonElement plain = await NewTaskTests.JsonAsync(train);
        JsonElement noted = await NewTaskTests.JsonAsync([.. train, .. idle]);

        Assert.Equal(plain.GetProperty("parameter_checksum").GetString(), noted.GetProperty("parameter_checksum").GetString());
        string notices = noted.GetProperty("notices").GetRawText();
        Assert.All(idle, option => MessageAssert.Names($"{option} has no effect", notices));
        Assert.DoesNotContain("forward()", notices, StringComparison.Ordinal);
    }
}
