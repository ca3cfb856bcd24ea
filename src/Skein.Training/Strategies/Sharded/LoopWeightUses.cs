using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Reads the program of a <see cref="DistributedLoop"/>, to find out whether its loop may use a model's weights outside the model's call.
/// </summary>
/// <remarks>
/// Under ZeRO stage 3, a model that is one sharding unit stays unsharded from its call until the step, so a loop can add a penalty on the
/// weights to its loss. Split into blocks, the model would have no weights there. A trainer would notice that, merge the blocks and repeat
/// the step, but a program's forward pass cannot be repeated. So the question is settled beforehand, and the answer errs toward yes.
/// <para>
/// In each method, the <em>loop code</em> begins at the first call of <c>Epochs</c>, <c>Steps</c> or <c>Batches</c>. It must not reach into
/// the model, or handle a <see cref="Parameter"/>. The <em>setup code</em> before it may enumerate the parameters, as for the optimizer,
/// but must not pick one. The loop may invoke any <em>callback</em> that the setup creates, so those must not reach into the model either.
/// </para>
/// </remarks>
internal sealed class LoopWeightUses
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private readonly HashSet<MethodBase> visited = [];
    private readonly List<MemberInfo> loopCode = [];
    private readonly List<MemberInfo> callbacks = [];
    private bool setupPicksWeight;

    /// <summary>Returns whether the program on the calling thread's stack may use the model's weights outside the model's call.</summary>
    public static bool MayExist(nn.Module model)
    {
        var uses = new LoopWeightUses();
        try
        {
            foreach (MethodBase caller in ProgramCode.ListCallers()) uses.ReadMethod(caller);
        }
        catch (Exception error) when (CompiledCode.IsUnreadable(error))
        {
            return true;
        }

        if (uses.loopCode.Count == 0 || uses.setupPicksWeight) return true;
        if (ModuleCode.OfMembers(model, uses.loopCode).Members.Any(HandlesParameters)) return true;
        var code = ModuleCode.OfMembers(model, uses.loopCode.Concat(uses.callbacks).Where(static member => !IsHarmless(member)));
        return model.modules().Append(model).Any(code.Bypasses);
    }

    // These return the module, but no program calls them between a forward pass and its step.
    private static bool IsHarmless(MemberInfo member) => member.DeclaringType == typeof(nn.Module) && member.Name is "save" or "load";

    private static bool HandlesParameters(MemberInfo member) =>
        HoldsParameters(member.DeclaringType) || HoldsParameters(FindResultType(member))
        || (member is MethodInfo method && Array.Exists(method.GetGenericArguments(), HoldsParameters));

    private static bool HoldsParameters(Type? type)
    {
        if (type is null) return false;
        return type == typeof(Parameter) || type.GenericTypeArguments.Append(type.GetElementType()).Any(HoldsParameters);
    }

    // The loop code could use such a result through a local variable, which names no member.
    private static bool PicksWeight(MemberInfo member)
    {
        if (member.Name == nameof(nn.Module.state_dict)) return true;
        Type? result = member.Name == "get_Current" ? null : FindResultType(member);
        return result == typeof(Parameter) || result == typeof(Parameter[]);
    }

    private static Type? FindResultType(MemberInfo member) => member switch
    {
        MethodInfo method => method.ReturnType,
        // A tuple's field is an element of named_parameters().
        FieldInfo field when !field.DeclaringType!.IsValueType => field.FieldType,
        _ => null,
    };

    private void ReadMethod(MethodBase method)
    {
        if (!ProgramCode.IsProgram(method) || !visited.Add(method)) return;
        bool isInLoop = false;
        foreach ((OpCode instruction, MemberInfo member) in CompiledCode.ListMembers(method))
        {
            string? loopCall = member.DeclaringType == typeof(DistributedLoop) ? member.Name : null;
            isInLoop |= loopCall is nameof(DistributedLoop.Epochs) or nameof(DistributedLoop.Steps) or nameof(DistributedLoop.Batches);
            if (isInLoop) loopCode.Add(member);
            // A method that steps without enumerating a loop is loop code from its beginning.
            else if (loopCall is nameof(DistributedLoop.Step) or nameof(DistributedLoop.Backward)) loopCode.Add(method);
            else ReadSetup(instruction, member);
        }

        Type? stateMachine = method.GetCustomAttribute<StateMachineAttribute>()?.StateMachineType;
        foreach (MethodInfo step in stateMachine?.GetMethods(Declared) ?? []) ReadMethod(step);
    }

    private void ReadSetup(OpCode instruction, MemberInfo member)
    {
        setupPicksWeight |= PicksWeight(member);
        if (member is not MethodBase method || !ProgramCode.IsProgram(method)) return;
        if (instruction == OpCodes.Ldftn || instruction == OpCodes.Ldvirtftn)
        {
            callbacks.Add(method);
            return;
        }

        // A module's constructor initializes its weights. Its fields are seen when the loop code or UnitFinder reads them.
        if (method.IsConstructor && typeof(nn.Module).IsAssignableFrom(method.DeclaringType)) return;
        // The loop may call an object through an interface. An F# closure is such an object.
        if (method.IsConstructor) callbacks.AddRange(method.DeclaringType!.GetMethods(Declared).Where(static own => own.IsVirtual));
        ReadMethod(method);
    }
}
