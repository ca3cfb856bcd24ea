using System.Globalization;
using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>
/// The frozen parameters under a model's LoRA adapters. The training state holds a fingerprint in place of their values, which is the same
/// however they are sharded.
/// </summary>
internal sealed class FrozenBase
{
    private const int PieceElements = 1 << 20;

    private readonly IReadOnlySet<string> names;
    private readonly long[] fingerprint;
    private readonly Dictionary<string, PartHash> rounded;

    private FrozenBase(IReadOnlySet<string> names, long[] fingerprint, Dictionary<string, PartHash> rounded)
    {
        this.names = names;
        this.fingerprint = fingerprint;
        this.rounded = rounded;
    }

    /// <summary>Returns the base of an attached model; null if the model has no adapters. Collective.</summary>
    /// <param name="model">The whole model.</param>
    /// <param name="holders">Returns this rank's parts of it.</param>
    /// <param name="groups">The groups whose ranks hold the other parts.</param>
    /// <param name="earlier">The result for the same model and strategy, if it was attached before.</param>
    public static FrozenBase? Of(
        nn.Module model, Func<IReadOnlyList<ParameterHolder>> holders, IReadOnlyList<ProcessGroup> groups, FrozenBase? earlier)
    {
        if (!Lora.IsApplied(model)) return null;
        IReadOnlySet<string> names = Lora.BaseNames(model);
        var own = new List<PartHash>();
        // The files of a RoundedBase are read only once, because they may be gone when the trained model is evaluated.
        Dictionary<string, PartHash> rounded = earlier?.rounded ?? [];
        foreach (StateTensor part in holders().SelectMany(static holder => holder.Parts("model", holder.Parameter)))
        {
            using Tensor value = part.Value;
            long first = part.Placement.Slice.First;
            if (!names.Contains(part.Parameter)) continue;
            WeightReader? readExact = RoundedBase.FindExact(model, part.Parameter);
            PartHash hash = rounded.GetValueOrDefault(part.Parameter)
                ?? new(part.Parameter, first, Hash(value, readExact, Hash(part.Parameter), first));
            if (readExact is not null) rounded[part.Parameter] = hash;
            own.Add(hash);
        }

        // Replicas hold the same parts, which count once.
        ulong values = ValueCollectives.AllGather(groups, own).Values.SelectMany(static parts => parts)
            .DistinctBy(static part => (part.Name, part.First)).Aggregate(0UL, static (sum, part) => sum + part.Hash);
        string scales =
            string.Join(' ', Lora.Adapters(model).Select(static one => one.Adapter.Scale.ToString(CultureInfo.InvariantCulture)));
        return new FrozenBase(names, [(long)values, (long)Hash(scales)], rounded);
    }

    /// <summary>Returns whether the parameter of that name belongs to the base.</summary>
    public bool Contains(string parameter) => names.Contains(parameter);

    /// <summary>Returns the fingerprint as a part of the training state.</summary>
    public StateTensor State() => StateTensor.OfNumbers(StateKinds.FrozenBase, fingerprint);

    /// <summary>Returns why the saved adapters do not belong to this base; null if they do, or if the state does not say.</summary>
    public string? DifferenceFrom(TrainingState saved) => saved.Numbers(StateKinds.FrozenBase) switch
    {
        [long values, _] when values != fingerprint[0] =>
            $"its LoRA adapters were trained on another base model (fingerprint {values:x16}, here {fingerprint[0]:x16}): load the same "
            + "base weights in the same precision",
        [_, long scales] when scales != fingerprint[1] => "its LoRA adapters were trained with another alpha, rank or set of layers",
        _ => null,
    };

    private static ulong Hash(string text) => Fingerprint.Of(Encoding.UTF8.GetBytes(text));

    // A sum over elements and their positions, so that the hashes of shards add up to the hash of the whole.
    private static ulong Hash(Tensor values, WeightReader? readExact, ulong seed, long first)
    {
        const ulong Odd = 0x9E3779B185EBCA87;
        using Tensor flat = values.reshape(-1);
        ulong sum = 0, position = seed + ((ulong)first * Odd);
        for (long start = 0; start < flat.numel(); start += PieceElements)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(PieceElements, flat.numel() - start);
            Tensor stored = readExact?.Invoke(first + start, count) ?? HostStaging.ToHost(flat.narrow(0, start, count));
            Tensor piece = stored.to(float32).contiguous();
            foreach (uint bits in MemoryMarshal.Cast<byte, uint>(piece.bytes))
            {
                ulong mixed = (position ^ bits) * Odd;
                sum += mixed ^ (mixed >> 32);
                position += Odd;
            }
        }

        return sum;
    }

    private sealed record PartHash(string Name, long First, ulong Hash);
}
