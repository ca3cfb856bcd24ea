using Skein.Training.Backends;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// Synchronizes parameters that layers on several pipeline stages share, such as the embedding and the output projection of a language
/// model (Press and Wolf 2017). Each of those stages has a copy. The copies stay equal because the stages sum their gradients. Not
/// thread-safe.
/// </summary>
/// <remarks>A tied parameter counts only once in the norm for gradient clipping.</remarks>
internal sealed class TiedParameters(ProcessGroup group)
{
    private readonly List<(int Number, int[] Stages, Parameter Parameter, Parameter Optimized)> tied = [];

    /// <summary>
    /// If true, the sum is over the gradients that the optimizer reads, after the inner strategy has averaged them. If false, the inner
    /// strategy shards the gradients, so they must be summed before that.
    /// </summary>
    public bool SumsOptimizerGradients { get; private set; }

    /// <summary>Finds this stage's copies of the tied parameters that are currently trainable.</summary>
    /// <param name="parameters">The parameters of all stages.</param>
    /// <param name="module">This stage's layers.</param>
    /// <param name="optimized">
    /// The tensor that the optimizer updates for each trainable parameter of the module, such as its master weights. Null if the optimizer
    /// updates shards.
    /// </param>
    public void FindLocalCopies(IReadOnlyList<PlacedParameter> parameters, nn.Module module, IReadOnlyList<Parameter>? optimized)
    {
        Parameter[] trained = ModelParameters.Trainable(module);
        tied.Clear();
        SumsOptimizerGradients = optimized is not null;
        IEnumerable<PlacedParameter> distinct = parameters.DistinctBy(static placed => placed.Parameter, ModelParameters.Identity);
        foreach ((int number, PlacedParameter placed) in distinct.Index())
        {
            if (placed.Copies.Count < 2 || !placed.IsTrained || !placed.IsOn(group.Rank)) continue;
            string name = placed.Copies.First(copy => copy.Stage == group.Rank).Name;
            Parameter parameter = module.named_parameters().FirstOrDefault(entry => entry.name == name).parameter
                ?? throw new InvalidOperationException(
                    $"the parameter '{placed.Name}' is tied across pipeline stages, but this stage's '{name}' has been replaced, so the "
                    + "copies cannot be kept in sync");
            Parameter optimizedCopy =
                optimized?[Array.FindIndex(trained, candidate => ModelParameters.Identity.Equals(candidate, parameter))] ?? parameter;
            tied.Add((number, [.. placed.Copies.Select(static copy => copy.Stage)], parameter, optimizedCopy));
        }
    }

    /// <summary>Returns whether an earlier stage has a copy of this parameter, and so counts it in the gradient norm.</summary>
    public bool IsCountedElsewhere(Parameter parameter) =>
        tied.Any(entry => ModelParameters.Identity.Equals(entry.Parameter, parameter) && entry.Stages[0] != group.Rank);

    /// <summary>Returns whether another stage has a copy of this parameter.</summary>
    public bool Contains(Parameter parameter) =>
        tied.Exists(entry => ModelParameters.Identity.Equals(entry.Parameter, parameter));

    /// <summary>
    /// Sums each tied parameter's gradients on the first stage that has it, which sends the sum back. All copies therefore get bitwise the
    /// same gradient. Every stage must call this.
    /// </summary>
    public void SumGradients(TensorBackend backend)
    {
        using var noGradient = no_grad();
        // All stages visit the parameters in the same order, so they cannot deadlock.
        foreach ((int number, int[] stages, _, Parameter parameter) in tied)
        {
            using DisposeScope scope = NewDisposeScope();
            int tag = BoundaryExchange.Tag(BoundaryExchange.TiedGradientKind, number);
            Tensor? sum = parameter.grad?.contiguous();
            if (group.Rank == stages[0])
            {
                foreach (int stage in stages.Skip(1))
                {
                    Tensor? part = Receive(backend, parameter, stage, tag);
                    if (part is not null) sum = sum is null ? part : sum + part;
                }

                foreach (int stage in stages.Skip(1)) Send(backend, sum, stage, tag);
            }
            else
            {
                Send(backend, sum, stages[0], tag);
                sum = Receive(backend, parameter, stages[0], tag);
            }

            parameter.grad = sum;
        }
    }

    // Without a gradient the message is empty. A gradient is announced by one byte, and follows through the backend.
    private void Send(TensorBackend backend, Tensor? gradient, int stage, int tag)
    {
        group.Send<byte>(gradient is null ? [] : [1], stage, tag);
        if (gradient is not null) backend.Run(TensorCall.Send(gradient, stage, tag));
    }

    private Tensor? Receive(TensorBackend backend, Parameter parameter, int stage, int tag)
    {
        if (group.Recv(stackalloc byte[1], stage, tag).Count == 0) return null;
        Tensor buffer = empty(parameter.shape, parameter.dtype, parameter.device);
        backend.Run(TensorCall.Receive(buffer, stage, tag));
        return buffer;
    }
}
