using Skein.Training.CustomLoops.Check;

namespace Skein.Training.Tests;

/// <summary>The check tells a fault from a program's noise by the gradients alone, on made-up runs whose truth is known.</summary>
public sealed class GradientBiasTests
{
    private const int Ranks = 3, Parameters = 6, Length = 4;

    [Theory]
    [InlineData(8, 1.0, 1.0)]
    [InlineData(16, 0.3, 1.0)]
    [InlineData(16, 2.0, 0.58)]
    [InlineData(48, 0.003, 1.0)]
    [Trait("Tier", "Full")]
    public async Task A_right_port_is_never_refused(int steps, double noise, double noiseOfRanks)
    {
        for (int seed = 0; seed < 60; seed++)
        {
            LoopCheckResult result = await CheckAsync(seed, steps, noise, (signal, drawn) => signal + (noiseOfRanks * drawn));

            Assert.True(result.Verdict != "differ", $"seed {seed}: {result.Message}");
        }
    }

    [Theory]
    [InlineData(0.003)]
    [InlineData(0.3)]
    [InlineData(1.0)]
    public async Task A_summed_loss_is_named_alone_even_if_a_single_step_hides_it(double noise)
    {
        LoopCheckResult result = await CheckAsync(seed: 1, steps: 96, noise, static (signal, drawn) => (signal + drawn) / Ranks);

        Assert.Equal("loss = loop.Sum(loss);", Assert.Single(result.Causes).Code);
    }

    [Fact]
    public async Task A_gradient_of_the_right_size_but_another_direction_differs()
    {
        LoopCheckResult result = await CheckAsync(seed: 1, steps: 48, noise: 1, static (signal, drawn) => Math.Abs(signal) + drawn);

        Assert.Equal("differ", result.Verdict);
        Assert.Contains(result.Causes, static cause => cause.Code.Contains("dimension: 1", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(0.2, "agree")]
    [InlineData(20.0, "unknown")]
    public async Task A_right_port_passes_only_if_its_noise_would_show_a_fault(double noise, string verdict) =>
        Assert.Equal(verdict, (await CheckAsync(seed: 1, steps: 48, noise, static (signal, drawn) => signal + drawn)).Verdict);

    /// <summary>Checks runs whose gradients are a fixed signal plus noise, and whose losses are unknown.</summary>
    private static Task<LoopCheckResult> CheckAsync(int seed, int steps, double noise, Func<double, double, double> onRanks)
    {
        var random = new Random(seed);
        double[] signal = [.. Enumerable.Range(0, Parameters * Length).Select(_ => DrawNormal())];
        return new LoopCheckRuns(Ranks, WriteTraces) { ComparesResume = false }.RunAsync();

        Task<RunFailure?> WriteTraces(CheckPlan plan, int count)
        {
            Func<double, double, double> combine = count > 1 ? onRanks : static (mean, drawn) => mean + drawn;
            var trace = new CheckTrace { LastStep = steps };
            for (int step = 1; step <= steps; step++)
            {
                var update = new TracedUpdate(step, $"@/0@{step}", Optimizer: 0, Rates: [0.1]);
                IEnumerable<double> values = signal.Select(mean => combine(mean, noise * DrawNormal()));
                foreach ((int index, double[] gradient) in values.Chunk(Length).Index()) update.AddGradient($"{index}.weight", gradient);
                trace.Updates.Add(update);
            }

            for (int rank = 0; rank < count; rank++)
            {
                // The check's own writer waits for the disk.
                string json = System.Text.Json.JsonSerializer.Serialize(rank == 0 ? trace : new CheckTrace());
                File.WriteAllText(Path.Combine(plan.Folder, $"updates-{rank}.json"), json);
            }

            return Task.FromResult<RunFailure?>(null);
        }

        double DrawNormal() => Math.Sqrt(-2 * Math.Log(1 - random.NextDouble())) * Math.Cos(2 * Math.PI * random.NextDouble());
    }
}
