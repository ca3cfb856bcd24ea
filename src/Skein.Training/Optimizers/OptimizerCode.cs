using System.Reflection;
using System.Reflection.Emit;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Finds the operations in a custom optimizer's code whose results on a shard differ from those on the whole parameter.</summary>
/// <remarks>
/// The code is read, not run. A trial step would change state that only the optimizer knows, and would miss the branches for matrices,
/// large tensors and later steps. Each <c>Find</c> method describes its first match, as in "Lars.step calls norm", or returns null.
/// </remarks>
internal sealed class OptimizerCode(ReachableCode code)
{
    private static readonly HashSet<string> CombiningOperators =
    [
        "norm", "renorm", "normalize", "dist", "cdist", "cosine_similarity", "clip_grad_norm", "layer_norm", "softmax", "log_softmax",
        "sum", "nansum", "mean", "nanmean", "prod", "std", "std_mean", "var", "var_mean", "cov", "logsumexp", "count_nonzero", "trace",
        "amax", "amin", "aminmax", "argmax", "argmin", "median", "nanmedian", "mode", "quantile", "nanquantile", "kthvalue", "topk",
        "sort", "argsort", "msort", "cumsum", "cumprod", "cummax", "cummin", "diff", "roll", "flip", "tril", "triu", "diag", "diagonal",
        "mm", "bmm", "mv", "matmul", "addmm", "addmv", "addr", "baddbmm", "dot", "vdot", "inner", "outer", "kron", "einsum", "tensordot",
        "linear", "conv1d", "conv2d", "svd", "qr", "cholesky", "inverse", "pinverse", "matrix_power", "det",
    ];

    private IEnumerable<Instruction> Instructions => code.Bodies.Values.SelectMany(static body => body);

    /// <summary>Whether the code takes the parameters from the optimizer's groups, which a strategy can redirect.</summary>
    public bool ReadsParameterGroups => Instructions.Any(static one =>
        GetTorchName(one) is "parameters" or "get_Parameters" or "step" && one.Member!.DeclaringType != typeof(nn.Module));

    /// <summary>Whether the code runs its base class's step exactly once, and changes no tensor or setting itself.</summary>
    public bool OnlyObserves =>
        !Instructions.Any(Writes) && Instructions.Count(IsStep) == 1 && code.Bodies.Values.Any(AlwaysStepsOnce);

    /// <summary>Finds a reduction, a matrix product or the use of a dimension's size.</summary>
    public string? FindWholeTensorUse() => Find((body, at) => (Combines(body[at]) || ReadsSize(body, at)) && !IsOnlyReported(body, at));

    /// <summary>Finds a use of the number of dimensions, which is 1 for a flat shard.</summary>
    public string? FindDimensionCount() => Find((body, at) => CountsDimensions(body, at) && !IsOnlyReported(body, at));

    /// <summary>Finds an access to a tensor's memory or length, which elementwise loops and others have alike.</summary>
    public string? FindUnclearUse() =>
        Find(static (body, at) => GetTorchName(body[at]) is "data" or "get_bytes" or "numel" or "get_NumberOfElements");

    private string? Find(Func<Instruction[], int, bool> matches)
    {
        foreach ((MethodBase method, Instruction[] body) in code.Bodies)
        {
            for (int at = 0; at < body.Length; at++)
            {
                if (!matches(body, at)) continue;
                string name = body[at].Member!.Name;
                string use = name.StartsWith("get_", StringComparison.Ordinal) ? $"reads {name["get_".Length..]}" : $"calls {name}";
                return $"{Describe(method)} {use}";
            }
        }

        return null;
    }

    // The compiler puts a lambda of the method "step" into a nested class "<>c", as "<step>b__0".
    private static string Describe(MethodBase method)
    {
        Type type = method.DeclaringType!;
        while (type.Name.StartsWith('<') && type.DeclaringType is { } outer) type = outer;
        string name = method.Name.TrimStart('<').Split('>')[0];
        return name == ConstructorInfo.ConstructorName ? $"the constructor of {type.Name}" : $"{type.Name}.{name}";
    }

    private static string? GetTorchName(Instruction instruction) =>
        instruction.Member is MethodInfo method && method.Module == typeof(Tensor).Module ? method.Name : null;

    private static bool Combines(Instruction instruction)
    {
        if (GetTorchName(instruction) is not { } name) return false;
        var method = (MethodInfo)instruction.Member!;
        if (method.DeclaringType == typeof(linalg) || method.DeclaringType == typeof(fft)) return true;
        int operands = method.GetParameters().Count(static one => one.ParameterType == typeof(Tensor)) + (method.IsStatic ? 0 : 1);
        return name is "max" or "min" ? operands == 1 : CombiningOperators.Contains(name.TrimEnd('_'));
    }

    private static bool GetsShape(Instruction instruction) =>
        GetTorchName(instruction) is "get_shape" or "size" && ((MethodInfo)instruction.Member!).ReturnType.IsArray;

    // A shape that is only passed on, as in zeros(parameter.shape), does no harm.
    private static bool ReadsSize(Instruction[] body, int at) => GetsShape(body[at])
        ? ListUntilCall(body, at).Any(static one => one.Code == OpCodes.Ldelem_I8 || one.Member?.Name is "Max" or "Min" or "Last")
        : GetTorchName(body[at]) == "size";

    private static bool CountsDimensions(Instruction[] body, int at) => GetsShape(body[at])
        ? ListUntilCall(body, at).Any(static one => one.Code == OpCodes.Ldlen)
        : GetTorchName(body[at]) is "get_ndim" or "dim" or "get_Dimensions";

    private static IEnumerable<Instruction> ListUntilCall(Instruction[] body, int at)
    {
        foreach (Instruction next in body.Skip(at + 1))
        {
            yield return next;
            if (next.Member is MethodBase) yield break;
        }
    }

    /// <summary>Returns whether a value is only reported, at once or through a local variable that holds it or a sum of it.</summary>
    private bool IsOnlyReported(Instruction[] body, int at)
    {
        Instruction next = body.Skip(at + 1).FirstOrDefault(static one => !ConvertsOrAdds(one));
        if (next.Local is not { } local || Loads(next)) return GoesIntoReport(body, at);
        return Enumerable.Range(0, body.Length)
            .Where(index => body[index].Local == local && Loads(body[index]))
            .All(index => FindEndOfStatement(body, index).Local == local || GoesIntoReport(body, index));
    }

    private static bool ConvertsOrAdds(Instruction instruction) =>
        GetTorchName(instruction) is "item" or "ToSingle" or "ToDouble" || instruction.Code.Name is "conv.r4" or "conv.r8" or "add";

    private static bool Loads(Instruction instruction) => instruction.Code.Name!.StartsWith("ld", StringComparison.Ordinal);

    /// <summary>Returns whether a value goes straight into a text, or into a field that the code only adds to.</summary>
    private bool GoesIntoReport(Instruction[] body, int at)
    {
        Instruction end = FindEndOfStatement(body, at);
        if (end.Member?.Name is "AppendFormatted" or "WriteLine") return true;
        if (GetStoredField(end) is not { } field) return false;
        IEnumerable<Instruction[]> others = code.Bodies.Where(entry => GetBackingField(entry.Key, "get_") != field)
            .Select(static entry => entry.Value);
        return others.All(other => Enumerable.Range(0, other.Length)
            .Where(index => GetLoadedField(other[index]) == field)
            .All(index => GetStoredField(FindEndOfStatement(other, index)) == field));
    }

    private static Instruction FindEndOfStatement(Instruction[] body, int at) => body.Skip(at).FirstOrDefault(static one =>
        one.Code.Name!.StartsWith("st", StringComparison.Ordinal)
        || one.Code == OpCodes.Pop
        || one.Code == OpCodes.Dup
        || one.Code.FlowControl is FlowControl.Cond_Branch or FlowControl.Branch or FlowControl.Return
        || (one.Member as MethodInfo)?.ReturnType == typeof(void)
        || Writes(one));

    private static FieldInfo? GetStoredField(Instruction instruction)
    {
        FieldInfo? field = instruction.Member as FieldInfo ?? GetBackingField(instruction.Member, "set_");
        return field is not null && ReachableCode.IsCustom(field) ? field : null;
    }

    private static FieldInfo? GetLoadedField(Instruction instruction) => Loads(instruction)
        ? instruction.Member as FieldInfo
        : GetBackingField(instruction.Member, "get_");

    private static FieldInfo? GetBackingField(MemberInfo? accessor, string prefix)
    {
        if (accessor is null || !accessor.Name.StartsWith(prefix, StringComparison.Ordinal)) return null;
        string name = $"<{accessor.Name[prefix.Length..]}>k__BackingField";
        return accessor.DeclaringType?.GetField(name, BindingFlags.Instance | BindingFlags.Static | BindingFlags.NonPublic);
    }

    private static bool Writes(Instruction instruction)
    {
        if (instruction.Code == OpCodes.Stfld) return instruction.Member!.Module == typeof(OptimizerOptions).Module;
        if (GetTorchName(instruction) is not { } name) return false;
        return name.EndsWith('_') || name.StartsWith("set_", StringComparison.Ordinal) || name is "data" or "get_bytes" or "zero_grad";
    }

    private static bool IsStep(Instruction instruction) => GetTorchName(instruction) == "step";

    private static bool AlwaysStepsOnce(Instruction[] body)
    {
        int at = Array.FindIndex(body, IsStep);
        if (at < 0 || body[at].Code != OpCodes.Call) return false;
        int offset = body[at].Offset;
        bool maySkip = body.Take(at).Any(one => one.Code == OpCodes.Ret || one.Target > offset);
        bool mayRepeat = body.Skip(at).Any(one => one.Target <= offset);
        return !maySkip && !mayRepeat;
    }
}
