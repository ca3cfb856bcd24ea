using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary><c>skein federated privacy</c>, for the published values.</summary>
[Trait("Tier", "Full")]
public sealed class PrivacyCommandTests
{
    private static readonly string[] Published = ["--sampling-rate", "0.04", "--steps", "2250", "--delta", "1e-5"];

    [Fact]
    public async Task Noise_gives_epsilon_and_its_order()
    {
        JsonElement answer = await AskAsync([.. Published, "--noise-multiplier", "1.5"]);

        Assert.Equal(7.32911117, answer.GetProperty("epsilon").GetDouble(), 1e-8);
        Assert.Equal(3.9, answer.GetProperty("order").GetDouble());
        Assert.Equal(
            ["epsilon", "notices", "order", "privacy_unit"], answer.EnumerateObject().Select(static field => field.Name).Order());
        Assert.Equal("row", answer.GetProperty("privacy_unit").GetString());
    }

    [Fact]
    public async Task A_budget_gives_the_noise()
    {
        JsonElement answer = await AskAsync([.. Published, "--target-epsilon", "8", "--accountant", "pld", "--unit", "group"]);

        Assert.Equal("group", answer.GetProperty("privacy_unit").GetString());
        Assert.Equal(1.34766, answer.GetProperty("noise_multiplier").GetDouble(), 0.002);
        Assert.Equal(8, answer.GetProperty("epsilon").GetDouble(), 0.001);
        Assert.Equal(JsonValueKind.Null, answer.GetProperty("order").ValueKind);
    }

    [Theory]
    [InlineData("pass either --noise-multiplier to compute epsilon, or --target-epsilon to compute the noise")]
    [InlineData("pass either --noise-multiplier…", "--noise-multiplier", "1", "--target-epsilon", "1")]
    [InlineData("the noise multiplier is 0: …", "--noise-multiplier", "0")]
    [InlineData("unknown accountant 'prv'; choose one of: rdp, pld", "--noise-multiplier", "1", "--accountant", "prv")]
    [InlineData("--conversion is for --accountant rdp…", "--noise-multiplier", "1", "--accountant", "pld", "--conversion", "classic")]
    public Task A_question_that_makes_no_sense(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["federated", "privacy", .. Published, .. options]);

    private static async Task<JsonElement> AskAsync(string[] options)
    {
        (int code, string[] output, _) = await InProcess.RunAsync(["federated", "privacy", .. options, "--json"]);
        Assert.Equal(0, code);
        return JsonElement.Parse(Assert.Single(output));
    }
}
