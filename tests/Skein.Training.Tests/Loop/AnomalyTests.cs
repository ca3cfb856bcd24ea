using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A value that is no number is traced to where it was first.</summary>
public class AnomalyTests
{
    private const int Bad = 70;

    [Fact]
    public async Task The_layer_the_rank_the_step_and_the_sample_are_named()
    {
        // The root of a negative number, which only one sample leads to.
        NonFiniteValueException found = await FindAsync(
            2, static () => nn.Sequential(nn.Linear(20, 8), new Root(above: 1), nn.Linear(8, 5)),
            static (features, _) => features[Bad].fill_(1e6));
        Assert.Equal("1", found.Layer);
        Assert.Equal([Bad], found.Samples);
        Assert.Matches(
            $" in step {found.Step} on rank [01] in the output of module '1' \\(Root\\), .* for sample {Bad} of the data$", found.Message);
    }

    [Fact]
    public async Task Bad_samples_parameters_and_backward_passes_are_told_apart()
    {
        NonFiniteValueException samples = await FindAsync(
            1, static () => Models.Mlp(), static (features, _) => features[Bad, 3].fill_(float.NaN));
        MessageAssert.Names($"input samples…sample {Bad}", samples.Message);
        NonFiniteValueException parameter = await FindAsync(1, static () => Models.Mlp(), static (_, model) =>
        {
            using var noGradient = no_grad();
            model.get_parameter("2.bias")!.fill_(float.NaN);
        });
        Assert.Equal(("2", 1), (parameter.Layer, parameter.Step));
        Assert.Contains("the parameter 'bias' of module '2'", parameter.Message, StringComparison.Ordinal);
        // The root of 0 is 0, and its slope there infinite.
        NonFiniteValueException backward = await FindAsync(
            1, static () => nn.Sequential(nn.Linear(20, 8), nn.ReLU(), new Root(above: 0), nn.Linear(8, 5)), static (_, _) => { });
        Assert.Contains("the backward pass of module '2'", backward.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task What_is_infinite_on_purpose_is_left_alone()
    {
        using nn.Module<Tensor, Tensor> model = nn.Sequential(nn.Linear(20, 5), new Masked());
        using InMemoryDataset data = Models.Data();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), static (output, _) => output.exp().sum())
        {
            DetectAnomaly = true,
            MaxSteps = 2,
        };
        TrainingReport report = await trainer.FitAsync(data);
        Assert.Equal(2, report.Steps);
    }

    private static async Task<NonFiniteValueException> FindAsync(
        int ranks, Func<nn.Module<Tensor, Tensor>> create, Action<Tensor, nn.Module> spoil)
    {
        Exception[] all = await RankThreads.Run(ranks, async group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Seeded(4, create);
            Tensor features = Models.Seeded(3, static () => randn(96, 20));
            spoil(features, model);
            using var data = new InMemoryDataset(features, zeros(96, int64));
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01), Models.CrossEntropy)
            {
                Strategy = ranks == 1 ? new SingleProcess() : new DataParallel(group),
                BatchSize = 32,
                DetectAnomaly = true,
            };
            Exception error = await Assert.ThrowsAnyAsync<Exception>(() => trainer.FitAsync(data));
            // The others wait for it.
            await group.DisposeAsync();
            return error;
        });
        return Assert.Single(all.OfType<NonFiniteValueException>());
    }

    /// <summary>The root of what is positive, and of something negative for large inputs.</summary>
    private sealed class Root(double above) : nn.Module<Tensor, Tensor>(nameof(Root))
    {
        public override Tensor forward(Tensor input) =>
            above == 0 ? input.sqrt() : where(input.abs() > 1e4, -input.abs(), input.relu() + above).sqrt();
    }

    private sealed class Masked() : nn.Module<Tensor, Tensor>(nameof(Masked))
    {
        public override Tensor forward(Tensor input) => input.masked_fill(input > 0, float.NegativeInfinity);
    }
}
