using System.Reflection;
using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using TorchState = TorchSharp.Modules.OptimizerState;

namespace Skein.Training.Optimizers;

/// <summary>
/// Reads and writes what one of TorchSharp's optimizers, or one derived from them, remembers of each parameter, by the parameters' names:
/// the public members of its <c>State</c>. Settings such as the learning rate are the program's.
/// </summary>
/// <remarks>
/// TorchSharp keeps a state for each object through which it lists a tied weight. The second one's fields are named like <c>exp_avg@2</c>.
/// </remarks>
internal static class OptimizerState
{
    /// <summary>Returns the parts that this rank has, placed as the parameters are.</summary>
    /// <param name="optimizer">Over holders' parameters.</param>
    /// <param name="holders">This rank's.</param>
    /// <param name="taken">
    /// Names of fields, which are also made where the optimizer has nothing in them yet. Each takes as much memory as the parameters.
    /// </param>
    /// <exception cref="NotSupportedException">The optimizer does not tell what it remembers.</exception>
    public static IEnumerable<StateTensor> Of(
        optim.Optimizer optimizer, IReadOnlyList<ParameterHolder> holders, IReadOnlySet<string>? taken = null)
    {
        if (optimizer is not OptimizerHelper helper)
        {
            throw new NotSupportedException(
                $"a {optimizer.GetType().Name} has no state that can be saved: train without checkpoints and without --elastic, or use "
                + "an optimizer that derives from TorchSharp's OptimizerHelper, such as AdamW or SGD");
        }

        Dictionary<Tensor, ParameterHolder> byParameter = new(ModelParameters.Identity);
        foreach (ParameterHolder holder in holders) byParameter[holder.Parameter] = holder;
        return helper.parameters().Zip(helper.state_dict().State)
            .Where(entry => byParameter.ContainsKey(entry.First))
            .DistinctBy(static entry => entry.Second)
            .GroupBy(static entry => entry.First, static entry => entry.Second, ModelParameters.Identity)
            .SelectMany(states => states.SelectMany((state, repeat) => Of(byParameter[states.Key], state, repeat, taken)));
    }

    private static IEnumerable<StateTensor> Of(ParameterHolder holder, TorchState state, int repeat, IReadOnlySet<string>? taken)
    {
        foreach (FieldInfo field in state.GetType().GetFields(BindingFlags.Instance | BindingFlags.Public))
        {
            string name = repeat == 0 ? field.Name : $"{field.Name}@{repeat + 1}";
            string kind = $"optimizer.{name}";
            bool isTaken = taken?.Contains(name) == true;
            IEnumerable<StateTensor> parts = field.FieldType == typeof(Tensor) ? Tensors(holder, state, field, kind, isTaken)
                : field.FieldType == typeof(long) || field.FieldType == typeof(double) ? Numbers(holder, state, field, kind)
                : [];
            foreach (StateTensor part in parts) yield return part;
        }
    }

    private static IEnumerable<StateTensor> Tensors(ParameterHolder holder, TorchState state, FieldInfo field, string kind, bool isTaken)
    {
        var present = (Tensor?)field.GetValue(state);
        if (present is null && !isTaken) return [];
        Tensor values = present ?? zeros_like(holder.Parameter, requires_grad: false).DetachFromDisposeScope();
        return values.numel() == holder.Parameter.numel()
            ? holder.Parts(kind, values).Select(part => present is null ? part with { Restored = Take } : part)
            : holder.Pieces.Select(piece =>
                new StateTensor(
                    kind, piece.Name, values.alias().DetachFromDisposeScope(),
                    piece.Placement with { Slice = TensorSlice.Whole(values.shape) }));

        void Take() => field.SetValue(state, values);
    }

    private static IEnumerable<StateTensor> Numbers(ParameterHolder holder, TorchState state, FieldInfo field, string kind)
    {
        Tensor? latest = null;
        foreach (ParameterPiece piece in holder.Pieces)
        {
            object number = field.GetValue(state)!;
            Tensor value = (number is long whole ? tensor(whole) : tensor((double)number)).DetachFromDisposeScope();
            yield return new StateTensor(kind, piece.Name, value, piece.Placement.OfNumber())
            {
                Restored = () =>
                {
                    // A shard takes the count of the one of its parameters that has been updated most often.
                    if (latest is not null && latest.ToDouble() >= value.ToDouble()) return;
                    latest = value;
                    field.SetValue(state, number is long ? (object)value.item<long>() : value.item<double>());
                },
            };
        }
    }
}
