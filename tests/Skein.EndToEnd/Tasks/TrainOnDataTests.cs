using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The default table model on several processes.</summary>
public sealed class TrainOnDataTests(TrainingRuns runs)
{
    private static readonly string[] Penguins =
        [Repository.PathOf("data/penguins.csv"), "--target", "body_mass_g", "--skip-bad-rows", "--max-steps", "50"];

    [Theory]
    [InlineData("--workers 2 --strategy sharded")]
    [InlineData("--workers 2 --strategy pipeline", Traits = ["Duration", "Long"])]
    [InlineData("--workers 2 --strategy tensor", Traits = ["Duration", "Long"])]
    public async Task Losses_and_metrics_equal_those_of_one_process(string options)
    {
        JsonElement alone = await runs.OnceAsync(Penguins), together = await runs.OnceAsync([.. Penguins, .. options.Split(' ')]);

        TrainingResult.AssertSameLosses(alone.Losses(), together.Losses());
        Assert.Equal(Rmse(alone), Rmse(together), 0.5);

        static double Rmse(JsonElement result) => result.GetProperty("test_metrics").GetProperty("rmse").GetDouble();
    }
}
