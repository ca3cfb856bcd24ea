using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Optimizers as users write them.</summary>
internal static class CustomOptimizers
{
    public static optim.Optimizer Create(string name, IEnumerable<Parameter> parameters) => name switch
    {
        nameof(Orthogonal) => new Orthogonal([.. parameters]),
        nameof(Lars) => new Lars([.. parameters]),
        nameof(Lamb) => new Lamb([.. parameters]),
        nameof(FanIn) => new FanIn([.. parameters]),
        nameof(DecaysMatrices) => new DecaysMatrices([.. parameters]),
        nameof(SkipsSpikes) => new SkipsSpikes([.. parameters]),
        nameof(Delegating) => new Delegating([.. parameters], static gradient => gradient / gradient.abs().max()),
        nameof(SoftSign) => new SoftSign([.. parameters]),
        nameof(Logging) => new Logging([.. parameters]),
        nameof(PrintsNorm) => new PrintsNorm([.. parameters]),
        nameof(PrintsAndClips) => new PrintsAndClips([.. parameters]),
        nameof(Declared) => new Declared([.. parameters]),
        nameof(OwnList) => new OwnList([.. parameters]),
        _ => throw new ArgumentOutOfRangeException(nameof(name), name, "no such optimizer"),
    };

    internal abstract class Rule(Parameter[] all) : SGD(all, 0.05)
    {
        public override Tensor step(Func<Tensor>? closure = null)
        {
            using DisposeScope scope = NewDisposeScope();
            using var noGradient = no_grad();
            foreach (Parameter parameter in parameters()) parameter.sub_(ComputeUpdate(parameter, parameter.grad!) * 0.05);
            return null!;
        }

        protected abstract Tensor ComputeUpdate(Parameter parameter, Tensor gradient);
    }

    internal sealed class Orthogonal(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient) =>
            parameter.ndim == 2 ? (1.5 * gradient) - (0.5 * gradient.mm(gradient.t()).mm(gradient)) : gradient;
    }

    internal sealed class Lamb(Parameter[] all) : Rule(all)
    {
        public double Trust { get; private set; }

        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient)
        {
            Tensor update = gradient / (gradient.abs() + 0.01);
            Trust = (parameter.square().sum() / update.square().sum()).sqrt().ToDouble();
            return update * Trust;
        }
    }

    internal sealed class FanIn(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient) => gradient / parameter.shape[^1];
    }

    internal sealed class DecaysMatrices(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient) =>
            parameter.shape.Length > 1 ? gradient + parameter : gradient;
    }

    internal sealed class Delegating(Parameter[] all, Func<Tensor, Tensor> rule) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient) => rule(gradient);
    }

    internal sealed class SoftSign(Parameter[] all) : Rule(all)
    {
        private readonly Dictionary<nint, Tensor> means = [];

        public double TotalNorm { get; private set; }

        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient)
        {
            TotalNorm += gradient.norm().ToDouble();
            if (!means.TryGetValue(parameter.Handle, out Tensor? mean))
            {
                means[parameter.Handle] = mean = zeros(parameter.shape).DetachFromDisposeScope();
            }

            mean.mul_(0.9).add_(gradient);
            return mean / mean.abs().max(ones_like(mean));
        }
    }

    internal sealed class PrintsNorm(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient)
        {
            double norm = gradient.norm().item<float>();
            TextWriter.Null.WriteLine($"norm {norm:G3}");
            return gradient.tanh();
        }
    }

    internal sealed class PrintsAndClips(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient)
        {
            double norm = gradient.norm().item<float>();
            TextWriter.Null.WriteLine($"norm {norm:G3}");
            norm = Math.Max(norm, 1);
            return gradient / norm;
        }
    }

    [ShardableOptimizer]
    internal sealed class Declared(Parameter[] all) : Rule(all)
    {
        protected override Tensor ComputeUpdate(Parameter parameter, Tensor gradient) =>
            gradient.norm().ToDouble() < 1e9 ? gradient : throw new ArithmeticException();
    }

    internal sealed class Lars(Parameter[] all) : SGD(all, 0.05, momentum: 0.9)
    {
        public override Tensor step(Func<Tensor>? closure = null)
        {
            using (no_grad()) parameters().ToList().ForEach(static one => one.grad!.mul_(one.norm() / one.grad.norm()));
            return base.step(closure);
        }
    }

    internal sealed class SkipsSpikes(Parameter[] all) : SGD(all, 0.05)
    {
        public override Tensor step(Func<Tensor>? closure = null) =>
            parameters().Any(static one => one.grad!.norm().ToDouble() > 0.5) ? null! : base.step(closure);
    }

    internal sealed class Logging(Parameter[] all) : SGD(all, 0.05)
    {
        public List<double> Norms { get; } = [];

        public override Tensor step(Func<Tensor>? closure = null)
        {
            foreach (Parameter parameter in parameters()) Norms.Add(parameter.grad!.norm().ToDouble());
            return base.step(closure);
        }
    }

    internal sealed class OwnList(Parameter[] all) : SGD(all.ToList(), 0.05)
    {
        public override Tensor step(Func<Tensor>? closure = null)
        {
            using var noGradient = no_grad();
            foreach (Parameter parameter in all.Where(static one => one.grad is not null)) parameter.sub_(parameter.grad! * 0.05);
            return null!;
        }
    }
}
