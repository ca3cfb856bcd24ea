using System.Text.Json;
using Skein.Core.Files;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>The option <c>--precision</c> of the commands that run a stored model.</summary>
[Trait("Tier", "Full")]
public sealed class InferencePrecisionTests : IDisposable
{
    private static readonly string Model = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama3");

    private readonly TemporaryDirectory directory = new("skein-precision-");

    public void Dispose() => directory.Dispose();

    [Fact]
    public async Task The_cpu_rounds_to_bfloat16_only_on_request()
    {
        string data = directory.PathOf("texts.jsonl");
        File.WriteAllText(data, """{"text": "the quick brown fox jumps over the lazy dog"}""");

        double usual = await MeasureLossAsync();
        double rounded = await MeasureLossAsync("--precision", "bf16");

        Assert.Equal(usual, await MeasureLossAsync("--precision", "fp32"));
        Assert.NotEqual(usual, rounded);
        Assert.Equal(usual, rounded, 0.05);

        async Task<double> MeasureLossAsync(params string[] options)
        {
            JsonElement result = await NewTaskTests.JsonAsync(["evaluate", Model, data, .. options]);
            return result.GetProperty("metrics").GetProperty("loss").GetDouble();
        }
    }

    [Fact]
    public async Task Another_kind_of_model_refuses_the_option()
    {
        const string Message = "--precision applies only to a language model…";
        string bert = Path.Combine(Path.GetDirectoryName(Model)!, "bert");
        string data = Repository.PathOf("data/penguins.csv");

        await InProcess.RefusesAsync(Message, "evaluate", bert, data, "--precision", "bf16");
        await InProcess.RefusesAsync(Message, "predict", bert, data, "--output", directory.PathOf("out.csv"), "--precision", "bf16");
    }
}
