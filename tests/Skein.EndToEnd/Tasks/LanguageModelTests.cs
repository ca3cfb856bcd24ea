using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A language model from its training to the text that it writes.</summary>
public sealed class LanguageModelTests(TrainingRuns runs)
{
    [Fact]
    public async Task Any_number_of_workers_trains_the_same_model_and_it_writes()
    {
        JsonElement one = await runs.LanguageAsync(), two = await runs.LanguageAsync("--workers 2");
        TrainingResult.AssertSameLosses(one.Losses(), two.Losses());
        Assert.Equal(one.GetProperty("perplexity").GetDouble(), two.GetProperty("perplexity").GetDouble(), 0.01);
        foreach (JsonElement result in (JsonElement[])[one, two])
        {
            Assert.Equal(Math.Exp(result.GetProperty("test_loss").GetDouble()), result.GetProperty("perplexity").GetDouble(), 1e-9);
            Assert.Equal(
                TrainingRuns.Context * result.GetProperty("samples_per_second").GetDouble(),
                result.GetProperty("tokens_per_second").GetDouble(), 1e-6);
            Assert.InRange(result.GetProperty("model_flops_utilization").GetDouble(), 1e-4, 1);
            Assert.Equal(JsonValueKind.Null, result.GetProperty("test_accuracy").ValueKind);
        }

        JsonElement drawn = await GenerateAsync(two, "--seed", "3");
        Assert.Equal("And God said", drawn.GetProperty("prompt").GetString());
        Assert.Equal(20, drawn.GetProperty("tokens").GetInt32());
        Assert.Equal(20 / drawn.GetProperty("seconds").GetDouble(), drawn.GetProperty("tokens_per_second").GetDouble(), 1e-6);
        Assert.InRange(drawn.GetProperty("text").GetString()!.Length, 1, 20);
        Assert.Equal(drawn.GetProperty("text").GetString(), (await GenerateAsync(two, "--seed", "3")).GetProperty("text").GetString());
        // The likeliest tokens of both are alike, the models being so.
        string? likeliest = (await GenerateAsync(two, "--temperature", "0")).GetProperty("text").GetString();
        Assert.Equal(likeliest, (await GenerateAsync(one, "--top-k", "1")).GetProperty("text").GetString());
    }

    [Fact]
    public async Task The_run_of_another_workload_writes_nothing()
    {
        string run = (await runs.DigitsAsync()).RunDirectory();
        (int code, _, string[] errors) = await SkeinProcess.RunAsync("generate", run, "--prompt", "x");
        Assert.Equal(2, code);
        MessageAssert.Names("digits…language model", Assert.Single(errors));
    }

    private async Task<JsonElement> GenerateAsync(JsonElement run, params string[] options)
    {
        string[] output = await runs.CommandAsync(
            ["generate", run.RunDirectory(), "--prompt", "And God said", "--tokens", "20", "--json", .. options]);
        return TrainingResult.Parse(output[^1]);
    }
}
