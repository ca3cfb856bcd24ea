using Skein.Training.Models;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Training does not end well with a model that is NaN or infinite.</summary>
public sealed class FiniteModelTests
{
    public static TheoryData<string> All => Strategies.Cases(Strategies.All);

    [Theory]
    [MemberData(nameof(All))]
    [Trait("Tier", "Full")]
    public async Task A_last_update_that_overflows_is_named_on_every_rank(string kind)
    {
        Strategies.Training training = Masked(static _ => { }) with
        {
            Optimizer = static parameters => optim.SGD(parameters, 1e38),
            Loss = static (output, labels) => 1e6 * Models.CrossEntropy(output, labels),
        };
        string message = await FailAsync(training, kind);
        Assert.Contains("'0.weight'", message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("ddp", float.NaN)]
    [InlineData("zero3", float.PositiveInfinity)]
    [InlineData("pipeline", float.NaN)]
    public async Task A_buffer_that_is_spoiled_in_training_is_named_on_every_rank(string kind, float value)
    {
        string message = await FailAsync(Masked(total => total.fill_(value)), kind);
        Assert.Contains("'3.total'", message, StringComparison.Ordinal);
    }

    [Theory]
    [MemberData(nameof(All))]
    public async Task Masks_may_hold_infinities(string kind) =>
        Assert.All(await Masked(static _ => { }).RunRanks(kind), static rank => Assert.True(double.IsFinite(rank.Evaluation.Loss)));

    [Fact]
    public void A_custom_loop_is_checked_when_it_completes()
    {
        using Linear model = nn.Linear(2, 1);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using var strategy = new SingleProcess();
        strategy.Attach(model, optimizer);
        model.call(tensor([float.NaN, 1])).sum().backward();
        strategy.Step(optimizer);
        Assert.Contains("'weight'", Assert.Throws<Core.DivergenceException>(strategy.Complete).Message, StringComparison.Ordinal);
    }

    [Fact]
    public void A_parameter_may_keep_the_negative_infinity_that_it_began_with()
    {
        using var scope = NewDisposeScope();
        using Linear model = nn.Linear(2, 3);
        model.bias!.detach()[2].fill_(float.NegativeInfinity);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using var strategy = new SingleProcess();
        strategy.Attach(model, optimizer);
        Models.CrossEntropy(model.call(ones(1, 2)), zeros(1, int64)).backward();
        strategy.Step(optimizer);
        strategy.Complete();
        Assert.Equal(float.NegativeInfinity, model.bias[2].item<float>());
    }

    [Fact]
    public void A_GroupNorm_that_nothing_has_initialized_is_named()
    {
        GroupNorm norm = nn.GroupNorm(1, 2);
        using Sequential model = nn.Sequential(("norm", norm));
        // As uninitialized memory may be, and without a write that autograd counts.
        norm.weight.bytes.Clear();
        Assert.Matches("'norm'.*ones_", UninitializedNorms.Describe(model));
        nn.init.zeros_(norm.weight);
        Assert.Null(UninitializedNorms.Describe(model));
    }

    private static async Task<string> FailAsync(Strategies.Training training, string kind)
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(() => training.RunRanks(kind));
        Assert.Equal(2, errors.InnerExceptions.OfType<InvalidOperationException>().Count());
        return Assert.Single(errors.InnerExceptions.Select(static error => error.Message).Distinct());
    }

    private static Strategies.Training Masked(Action<Tensor> update) => new()
    {
        Model = () => nn.Sequential(nn.Linear(20, 8), nn.Tanh(), nn.Linear(8, 6), new Mask(update)),
        Data = static () => Models.Data(count: 16),
        Epochs = 1,
    };

    private sealed class Mask : nn.Module<Tensor, Tensor>
    {
        private readonly Tensor lowest = tensor([0, 0, 0, 0, 0, float.NegativeInfinity]);
        private readonly Tensor highest = full(6, float.PositiveInfinity);
        private readonly Tensor total = zeros(1);
        private readonly Action<Tensor> update;

        public Mask(Action<Tensor> update)
            : base(nameof(Mask))
        {
            this.update = update;
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            update(total);
            return minimum(input, highest) + lowest;
        }
    }
}
