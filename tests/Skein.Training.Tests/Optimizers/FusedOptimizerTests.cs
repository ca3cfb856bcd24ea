using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Kind", "Numeric")]
[Trait("Kind", "Native")]
public sealed class FusedOptimizerTests
{
    private static readonly Dictionary<string, Func<Parameter[], optim.Optimizer>> Optimizers = new()
    {
        ["sgd"] = static all => optim.SGD(all, 0.1),
        ["sgd with decay"] = static all => optim.SGD(all, 0.1, weight_decay: 0.01),
        ["momentum"] = static all => optim.SGD(all, 0.1, momentum: 0.9),
        ["nesterov with decay"] = static all => optim.SGD(all, 0.1, momentum: 0.9, weight_decay: 0.01, nesterov: true),
        ["two groups"] = static all => optim.SGD(
            [new SGD.ParamGroup(all[..2], lr: 0.3, momentum: 0.5), new SGD.ParamGroup(all[2..], lr: 0.01, weight_decay: 0.1)], 0.1),
        ["adam"] = static all => optim.Adam(all, 0.01, 0.8, 0.99, 1e-7),
        ["adam with decay"] = static all => optim.Adam(all, 0.01, weight_decay: 0.1),
        ["adamw"] = static all => optim.AdamW(all, 0.01, weight_decay: 0.1),
        ["dampening"] = static all => optim.SGD(all, 0.1, momentum: 0.9, dampening: 0.5),
        ["maximize"] = static all => optim.AdamW(all, 0.01, maximize: true),
        ["amsgrad"] = static all => optim.Adam(all, 0.01, amsgrad: true),
        ["rmsprop"] = static all => optim.RMSProp(all, 0.01),
        ["derived"] = static all => new TwoSteps(all),
        ["listed twice"] = static all => optim.SGD([.. all, all[0]], 0.1, momentum: 0.9),
        ["subset"] = static all => optim.SGD(all[1..], 0.1),
    };

    [Theory]
    [InlineData("sgd", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("sgd with decay", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("momentum", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("nesterov with decay", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("two groups", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("subset", true, 0, Traits = ["Platform", "Linux"])]
    [InlineData("nesterov with decay", true, 2e-6)]
    [InlineData("two groups", true, 2e-6)]
    [InlineData("adam", true, 2e-6)]
    [InlineData("adam with decay", true, 2e-6)]
    [InlineData("adamw", true, 2e-6)]
    [InlineData("dampening", false, 0)]
    [InlineData("maximize", false, 0)]
    [InlineData("amsgrad", false, 0)]
    [InlineData("rmsprop", false, 0)]
    [InlineData("derived", false, 0)]
    [InlineData("listed twice", false, 0)]
    [Trait("Tier", "Full")]
    public void Equals_scaling_the_gradients_and_the_optimizers_own_step(string name, bool isFused, double tolerance)
    {
        using var scope = NewDisposeScope();
        Parameter[] ours = Make(), theirs = Make();
        using optim.Optimizer optimizer = Optimizers[name](ours), reference = Optimizers[name](theirs);
        for (int step = 0; step < 12; step++)
        {
            SetGradients(ours, step);
            SetGradients(theirs, step);
            double scale = step % 2 == 0 ? 1 : 0.37;
            FusedOptimizer.Step(optimizer, ours, scale);
            foreach (Parameter parameter in theirs) parameter.grad?.mul_(scale);
            reference.step();
            // Callbacks read the normalized and clipped gradients.
            Assert.All(theirs.Zip(ours), static pair => Assert.True(Values(pair.First.grad).SequenceEqual(Values(pair.Second.grad))));
        }

        Assert.All(ours.Zip(theirs), pair => Assert.InRange((pair.First - pair.Second).abs().max().item<float>(), 0, tolerance));
        Assert.Equal(isFused, FusedOptimizer.TryStep(optimizer));
    }

    [Theory]
    [InlineData("momentum")]
    [InlineData("adamw")]
    public void Fused_and_plain_steps_share_the_optimizers_state(string name)
    {
        using var scope = NewDisposeScope();
        Parameter[] ours = Make(), theirs = Make();
        using optim.Optimizer optimizer = Optimizers[name](ours), reference = Optimizers[name](theirs);
        for (int step = 0; step < 6; step++)
        {
            SetGradients(ours, step);
            SetGradients(theirs, step);
            if (step % 2 == 0) optimizer.step();
            else Assert.True(FusedOptimizer.TryStep(optimizer));
            reference.step();
        }

        Assert.All(ours.Zip(theirs), static pair => Assert.InRange((pair.First - pair.Second).abs().max().item<float>(), 0, 2e-6));
    }

    [Theory]
    [InlineData("nesterov with decay")]
    [InlineData("adam with decay")]
    public void The_bits_do_not_depend_on_the_number_of_threads(string name)
    {
        Assert.Equal(Train(threads: 1), Train(threads: 3));

        float[][] Train(int threads)
        {
            using var scope = NewDisposeScope();
            using IntraOpThreads.Limit limit = IntraOpThreads.Use(threads);
            Assert.Equal(threads, get_num_threads());
            Parameter[] parameters = Make();
            using optim.Optimizer optimizer = Optimizers[name](parameters);
            for (int step = 0; step < 3; step++)
            {
                SetGradients(parameters, step);
                FusedOptimizer.Step(optimizer, parameters, 0.37);
            }

            return [.. parameters.Select(Values)];
        }
    }

    [Theory]
    [InlineData("transposed")]
    [InlineData("bfloat16")]
    [InlineData("sparse")]
    public void One_unsupported_tensor_leaves_all_parameters_to_the_optimizer(string kind)
    {
        using var scope = NewDisposeScope();
        Tensor odd = kind == "transposed" ? ones(3, 2).t() : ones(2, 3, dtype: kind == "bfloat16" ? bfloat16 : float32);
        Parameter[] parameters = [new(ones(4)), new(odd)];
        parameters[0].grad = ones(4);
        parameters[1].grad = kind == "sparse" ? sparse_coo_tensor(zeros(2, 1, dtype: int64), ones(1), [2, 3]) : ones_like(parameters[1]);
        using var optimizer = optim.SGD(parameters, 0.5);
        Assert.False(FusedOptimizer.TryStep(optimizer));
        Assert.Equal([1, 1, 1, 1], Values(parameters[0]));
        FusedOptimizer.Step(optimizer, parameters, 0.5);
        Assert.Equal((0.75f, 0.75f), (Values(parameters[0])[0], Values(parameters[1])[0]));
    }

    [Theory]
    [InlineData("momentum")]
    [InlineData("adamw")]
    public void A_running_mean_without_gradients_reaches_zero_instead_of_staying_subnormal(string name)
    {
        using var scope = NewDisposeScope();
        Parameter[] parameters = [new(ones(2))];
        using var optimizer = (OptimizerHelper)Optimizers[name](parameters);
        parameters[0].grad = tensor([1, float.NaN]);
        FusedOptimizer.Step(optimizer, parameters, 1);
        parameters[0].grad = zeros(2);
        for (int step = 0; step < 1200; step++) FusedOptimizer.Step(optimizer, parameters, 1);
        object state = optimizer.state_dict().State[0];
        Assert.Equal([0, float.NaN], Values(state is SGD.State sgd ? sgd.momentum_buffer : ((AdamW.State)state).exp_avg));
    }

    // The sizes leave remainders for every vector width, and the largest has enough blocks for several threads.
    private static Parameter[] Make() => Models.Seeded(3, static () => new Parameter[]
    {
        new(randn(37)), new(randn(17, 59)), new(randn(1)), new(randn(120_001)),
    });

    // The second parameter has no gradient in every third step, and its state must then not advance.
    private static void SetGradients(Parameter[] parameters, int step)
    {
        for (int i = 0; i < parameters.Length; i++)
        {
            parameters[i].grad = i == 1 && step % 3 == 0 ? null : Models.Seeded((10 * step) + i, () => randn(parameters[i].shape));
        }
    }

    private static float[] Values(Tensor? tensor) =>
        tensor is null ? [] : MemoryMarshal.Cast<byte, float>(tensor.detach().to(float32).contiguous().bytes).ToArray();

    private sealed class TwoSteps(Parameter[] parameters) : SGD(parameters, 0.1)
    {
        public override Tensor step(Func<Tensor>? closure = null)
        {
            base.step(closure);
            return base.step(closure);
        }
    }
}
