using System.Text.Json;
using Skein.TestKit;
using Skein.Training.Kernels;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Muon in one process.</summary>
public sealed class MuonTests
{
    [Fact]
    [Trait("Kind", "Numeric")]
    public void Matrices_change_as_in_PyTorch()
    {
        using DisposeScope scope = NewDisposeScope();
        string json = File.ReadAllText(Repository.PathOf("tests/Skein.Training.Tests/Optimizers/muon-steps.json"));
        foreach (PyTorchRun run in JsonSerializer.Deserialize<PyTorchRun[]>(json)!)
        {
            var weight = new Parameter(CreateValues(run.Shape, 0));
            MuonScaling scaling = run.Scaling == "original" ? MuonScaling.Original : MuonScaling.MatchAdamW;
            var options = new MuonOptions { WeightDecay = 0.1, Nesterov = run.Nesterov, Scaling = scaling, MatrixRateFactor = 4 };
            using var optimizer = new Muon([weight], [], 0.025, options);
            // A custom loop may leave autocast on, which must not lower the precision.
            using (new Autocast(ScalarType.BFloat16)) TakeSteps(optimizer, 1, 3);

            Tensor change = (weight - CreateValues(run.Shape, 0)).flatten();
            Assert.InRange(MeasureError(tensor(run.Float32), change), 0, 2e-5);
            Assert.InRange(MeasureError(tensor(run.BFloat16), change), 0, 0.03);
        }
    }

    [Theory]
    [InlineData(48, 400, 3)]
    [InlineData(300, 700, 3)]
    [InlineData(700, 300, 100)]
    [InlineData(200, 200, 100)]
    public void A_matrix_of_low_rank_is_orthogonalized_accurately(long rows, long columns, long rank)
    {
        using DisposeScope scope = NewDisposeScope();
        using FusedOperator.Scope fused = FusedOperator.Enable();
        Tensor matrix = CreateValues([rows, rank], 0).mm(CreateValues([rank, columns], 1));
        (Tensor left, Tensor values, Tensor right) = linalg.svd(matrix.to(float64), fullMatrices: false);
        values /= values.norm();
        for (int i = 0; i < 5; i++) values = (3.4445 * values) - (4.775 * values.pow(3)) + (2.0315 * values.pow(5));
        Assert.InRange(MeasureError((left * values).mm(right), NewtonSchulz.Orthogonalize(matrix, float32)), 0, 2e-4);
    }

    [Fact]
    public void Embeddings_vectors_and_the_head_follow_AdamW_under_a_scheduler()
    {
        using DisposeScope scope = NewDisposeScope();
        using Sequential model = CreateModel(), reference = CreateModel();
        using var muon = new Muon(model, 0.01, new MuonOptions { WeightDecay = 0.1 });
        using AdamW adam = optim.AdamW(reference.parameters(), 0.01, weight_decay: 0.1);
        foreach (optim.Optimizer optimizer in (optim.Optimizer[])[muon, adam])
        {
            TakeSteps(optimizer, 1, 4, optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps: 10));
        }

        IEnumerable<string> different = model.named_parameters()
            .Where(entry => !entry.parameter.allclose(reference.get_parameter(entry.name)!, atol: 1e-6))
            .Select(static entry => entry.name);
        Assert.Equal(["1.weight", "3.weight"], different);
        Assert.Equal(adam.ParamGroups.Single().LearningRate, muon.ParamGroups.Single().LearningRate);
    }

    [Fact]
    public void A_tied_head_leaves_the_last_hidden_layer_to_Muon()
    {
        Embedding tokens = nn.Embedding(9, 4);
        using Sequential model = nn.Sequential(tokens, nn.Linear(4, 4), nn.Linear(tokens.weight!));
        Assert.Equal(["1.weight"], HiddenMatrices.FindNames(model));
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(2, false)]
    [InlineData(2, true)]
    public void A_loaded_state_dict_matches_an_uninterrupted_run(int steps, bool isSerialized)
    {
        using Sequential model = CreateModel(), resumed = CreateModel();
        using Muon first = new(model, 0.01, new MuonOptions { WeightDecay = 0.8 }), second = new(resumed, 0.5);
        TakeSteps(first, 1, steps);
        resumed.load_state_dict(model.state_dict());
        using var stream = new MemoryStream();
        first.save_state_dict(new BinaryWriter(stream));
        stream.Position = 0;
        if (isSerialized) second.load_state_dict(new BinaryReader(stream));
        else second.load_state_dict(first.state_dict());

        TakeSteps(first, 3, 2);
        TakeSteps(second, 3, 2);
        Assert.Equal(Models.Parameters(model), Models.Parameters(resumed));
    }

    [Fact]
    public void Bad_arguments_are_refused()
    {
        using Sequential model = CreateModel();
        Assert.Throws<ArgumentOutOfRangeException>("learningRate", () => new Muon(model, double.NaN));
        Assert.Throws<ArgumentOutOfRangeException>("Momentum", () => new Muon(model, 0.1, new MuonOptions { Momentum = 1 }));
        Assert.Throws<ArgumentException>("others", () => new Muon(model.parameters(), model.parameters(), 0.1));
        using var withVectors = new Muon(model.parameters(), [], 0.1);
        Assert.Throws<InvalidOperationException>(() => TakeSteps(withVectors, 1, 1));
    }

    internal static Tensor CreateValues(long[] shape, int seed) =>
        arange(shape.Aggregate(static (product, size) => product * size), float64).add(100 * seed).square().sin().to(float32).view(shape);

    private static Sequential CreateModel() => Models.Seeded(1, static () =>
        nn.Sequential(nn.Embedding(9, 4), nn.Conv1d(4, 6, 3), nn.LayerNorm([6, 2]), nn.Linear(12, 5), nn.Linear(5, 3)));

    private static double MeasureError(Tensor expected, Tensor actual) => ((actual - expected).norm() / expected.norm()).ToDouble();

    private static void TakeSteps(optim.Optimizer optimizer, int first, int count, optim.lr_scheduler.LRScheduler? scheduler = null)
    {
        foreach (int step in Enumerable.Range(first, count))
        {
            using DisposeScope scope = NewDisposeScope();
            foreach (Parameter parameter in optimizer.parameters()) parameter.grad = CreateValues(parameter.shape, step);
            optimizer.step();
            scheduler?.step();
        }
    }

    public sealed record PyTorchRun(long[] Shape, string Scaling, bool Nesterov, float[] BFloat16, float[] Float32);
}
