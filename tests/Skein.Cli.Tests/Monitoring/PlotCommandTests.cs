using System.Buffers.Binary;
using System.Globalization;

namespace Skein.Cli.Tests;

/// <summary><c>skein plot</c>, over runs that are made up.</summary>
public sealed class PlotCommandTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-plot-").FullName;

    public PlotCommandTests()
    {
        foreach ((string run, double rate) in (ReadOnlySpan<(string, double)>)[("slow", 0.01), ("fast", 0.05)])
        {
            Directory.CreateDirectory(Path.Combine(directory, run));
            File.WriteAllLines(
                Path.Combine(directory, run, "metrics.jsonl"),
                Enumerable.Range(1, 200).Select(step => string.Create(
                    CultureInfo.InvariantCulture, $$"""{"step":{{step}},"loss":{{Math.Exp(-rate * step)}},"samples":64}"""))
                    .Append("""{"rank":0,"samples":12800}""").Append("""{"step":201,"lo"""));
        }
    }

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Two_runs_become_a_picture_that_names_them()
    {
        string svg = await PlotAsync("loss.svg", "slow", "fast");
        string text = await File.ReadAllTextAsync(svg, TestContext.Current.CancellationToken);
        Assert.StartsWith("<?xml", text, StringComparison.Ordinal);
        Assert.Contains("<svg", text, StringComparison.Ordinal);
        byte[] png = await File.ReadAllBytesAsync(await PlotAsync("loss.png", "slow", "--log"), TestContext.Current.CancellationToken);
        Assert.Equal(900, BinaryPrimitives.ReadInt32BigEndian(png.AsSpan(16)));
        Assert.Equal(560, BinaryPrimitives.ReadInt32BigEndian(png.AsSpan(20)));
    }

    [Theory]
    [InlineData("loss_unit", "loss", 720)]
    [InlineData("workload", "loss", 720)]
    [InlineData("model", "loss", 560)]
    [InlineData("loss_unit", "samples", 560)]
    [Trait("Tier", "Full")]
    public async Task Only_losses_of_different_units_get_a_panel_each(string differing, string field, int height)
    {
        foreach (string run in (string[])["slow", "fast"])
        {
            File.WriteAllText(Path.Combine(directory, run, "config.json"), $$"""{"{{differing}}":"{{run}}"}""");
        }

        byte[] png = File.ReadAllBytes(await PlotAsync("loss.png", "slow", "fast", $"--field={field}"));
        Assert.Equal(height, BinaryPrimitives.ReadInt32BigEndian(png.AsSpan(20)));
    }

    [Theory]
    [InlineData("metrics.jsonl", "round")]
    [InlineData("rank-0.metrics.jsonl", "step")]
    public async Task A_federation_and_a_program_of_ones_own_are_drawn_too(string file, string axis)
    {
        string run = Directory.CreateDirectory(Path.Combine(directory, "other")).FullName;
        await File.WriteAllLinesAsync(Path.Combine(run, file), [$$"""{"{{axis}}":1,"loss":2}""", $$"""{"{{axis}}":2,"loss":1}"""]);
        Assert.Matches($@">\s*{axis}\s*<", await File.ReadAllTextAsync(await PlotAsync("loss.svg", "other")));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_efficiency_of_a_simulated_cluster_becomes_a_picture()
    {
        string output = Path.Combine(directory, "scaling.svg");
        string[] simulate = ["simulate", "train", "--ranks", "4", "--parameters", "1000000", "--step-seconds", "0.1", "--plot"];
        (int code, string[] lines, _) = await InProcess.RunAsync([.. simulate, output]);
        Assert.Equal((0, 4), (code, lines.Length));
        string text = await File.ReadAllTextAsync(output, TestContext.Current.CancellationToken);
        Assert.Contains("efficiency", text, StringComparison.Ordinal);
        await InProcess.RefusesAsync("--plot is scaling.gif: … .svg or .png", [.. simulate, "scaling.gif"]);
    }

    [Fact]
    public async Task What_cannot_be_drawn_is_refused()
    {
        await InProcess.RefusesAsync(
            "--output is loss.gif: … .svg or .png", "plot", directory, "--output", "loss.gif");
        await InProcess.RefusesAsync("… nowhere …", "plot", "nowhere");
        (int code, _, string[] errors) = await InProcess.RunAsync("plot", Path.Combine(directory, "slow"), "--field", "accuracy");
        Assert.Equal(ExitCodes.Failed, code);
        Assert.EndsWith("accuracy: choose one of step, loss, samples", Assert.Single(errors), StringComparison.Ordinal);
    }

    private async Task<string> PlotAsync(string name, params string[] arguments)
    {
        string output = Path.Combine(directory, name);
        (int code, string[] lines, string[] errors) = await InProcess.RunAsync(
            ["plot", .. arguments.Select(word => word.StartsWith('-') ? word : Path.Combine(directory, word)), "--output", output]);
        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Equal(output, Assert.Single(lines));
        return output;
    }
}
