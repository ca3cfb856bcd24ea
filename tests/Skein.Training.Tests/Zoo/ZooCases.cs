using Skein.Collectives;
using TorchSharp.Modules;
using static Skein.Training.Tests.Zoo.ZooModels;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>The models and loops of the zoo.</summary>
internal static class ZooCases
{
    public static IReadOnlyList<ZooCase> All { get; } =
    [
        new("last batches", Layers) { HasLastBatchesOfEverySize = true },
        new("module list", static () => new Residual()),
        new("typed fields", static () => Around(new TypedBlock())),
        new("masks", static () => new Encoder()) { ReadsWords = true, Loss = MaskedLoss },
        new("batch norm", static () => Around(new Normalized())) { CouplesRows = true, HasLastBatchesOfEverySize = true },
        new("LSTM", static () => Around(new Recurrent())),
        new("tied weights", static () => Tagger(isTied: true, isSparse: false)) { ReadsWords = true },
        new("sparse gradients", static () => Tagger(isTied: false, isSparse: true)) { ReadsWords = true, HasMomentum = false },
        new("shared and unused layers", static () => Around(new Shared())),
        new("experts", static () => Around(new Mixture())),
        new("in-batch negatives", static () => new Towers()) { Loss = ContrastiveLoss, CouplesRows = true },
        new("weight penalty", Layers) { Loss = PenalizeWeights },
        new("gradient penalty", Layers) { Loss = PenalizeGradient },
        new("gradient penalty with batch norm", static () => Around(new Normalized())) { Loss = PenalizeGradient, CouplesRows = true },
        new("clamping", Layers) { AfterStep = Clamp },
        new("freezing", Layers) { AfterStep = static model => SetTrained(model, false) },
        new("unfreezing", static () => SetTrained(Layers(), false)) { AfterStep = static model => SetTrained(model, true) },
        new("two optimizers", static () => new Gan()) { Loop = TrainAdversaries },
        new("two backward passes", Layers) { Loop = BackpropagateTwice },
        new("accumulation", Layers) { Loop = Accumulate },
    ];

    private static Tensor MaskedLoss(nn.Module model, Tensor words, Tensor labels, ProcessGroup? group) =>
        ZooCase.CrossEntropy(((Encoder)model).call(words, words.eq(0)), labels);

    private static Tensor ContrastiveLoss(nn.Module model, Tensor features, Tensor labels, ProcessGroup? group)
    {
        (Tensor queries, Tensor documents) = ((Towers)model).call(features, features.flip(1));
        long first = 0;
        Tensor all = group?.AllGatherRows(documents, out first) ?? documents;
        return ZooCase.CrossEntropy(queries.matmul(all.t()), arange(labels.shape[0]) + first);
    }

    private static Tensor PenalizeWeights(nn.Module model, Tensor features, Tensor labels, ProcessGroup? group)
    {
        Tensor loss = ZooCase.CrossEntropy(((Sequential)model).call(features), labels);
        Tensor penalty = stack([.. model.parameters().Select(static parameter => parameter.square().sum())]).sum();
        return loss + (0.01 * labels.shape[0] * penalty);
    }

    private static Tensor PenalizeGradient(nn.Module model, Tensor features, Tensor labels, ProcessGroup? group)
    {
        Tensor input = features.detach().requires_grad_(true);
        Tensor output = ((Sequential)model).call(input);
        Tensor slope = autograd.grad([output.sum()], [input], retain_graph: true, create_graph: true)[0];
        return ZooCase.CrossEntropy(output, labels) + (0.1 * (slope.square().sum(1) - 1).square().sum());
    }

    private static void Clamp(nn.Module model)
    {
        using var noGradient = no_grad();
        foreach (Parameter parameter in model.parameters()) parameter.clamp_(-0.25, 0.25);
    }

    private static nn.Module SetTrained(nn.Module model, bool isTrained)
    {
        foreach ((string name, Parameter parameter) in model.named_parameters())
        {
            if (name.StartsWith("middle.up.", StringComparison.Ordinal)) parameter.requires_grad = isTrained;
        }

        return model;
    }

    // Each backward pass also leaves gradients in the other network, which its optimizer must discard.
    private static void TrainAdversaries(ZooLoop loop)
    {
        var gan = (Gan)loop.Model;
        using optim.Optimizer generating = loop.CreateOptimizer("generator.");
        using optim.Optimizer judging = loop.CreateOptimizer("critic.");
        foreach ((Tensor real, _) in loop.ReadBatches())
        {
            Tensor noise = real.flip(1);
            judging.zero_grad();
            loop.Backward(gan.call(real, false).neg().sigmoid().sum() + gan.call(noise, true).sigmoid().sum());
            loop.Step(judging);

            generating.zero_grad();
            loop.Backward(gan.call(noise, true).neg().sigmoid().sum());
            loop.Step(generating);
        }
    }

    private static void BackpropagateTwice(ZooLoop loop)
    {
        using optim.Optimizer optimizer = loop.CreateOptimizer();
        foreach ((Tensor features, Tensor labels) in loop.ReadBatches())
        {
            optimizer.zero_grad();
            Tensor output = ((Sequential)loop.Model).call(features);
            loop.Backward(ZooCase.CrossEntropy(output, labels), retainGraph: true);
            loop.Backward(0.1 * output.square().sum());
            loop.Step(optimizer);
        }
    }

    private static void Accumulate(ZooLoop loop)
    {
        var model = (Sequential)loop.Model;
        using optim.Optimizer optimizer = loop.CreateOptimizer();
        foreach ((Tensor features, Tensor labels) in loop.ReadBatches())
        {
            model.zero_grad();
            using (loop.NoSync()) loop.Backward(ZooCase.CrossEntropy(model.call(features.flip(1)), labels));
            loop.Backward(ZooCase.CrossEntropy(model.call(features), labels));
            loop.Step(optimizer);
        }
    }
}
