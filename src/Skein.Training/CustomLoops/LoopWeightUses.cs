using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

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
/// but must not pick one or store them as tensors. The lambdas and objects that the setup creates count as loop code, which may call them.
/// </para>
/// </remarks>
internal sealed class LoopWeightUses(nn.Module model)
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private readonly HashSet<Type> modelTypes = [.. model.modules().Append(model).Select(static module => module.GetType())];
    private readonly HashSet<MethodBase> visited = [];
    private readonly List<MemberInfo> loopCode = [];
    private MemberInfo? pickedWeight;

    // Whether the setup has handled parameters since it last created an optimizer, so that any tensor that it stores may be one.
    private bool hasParameters;

    /// <summary>
    /// Describes how the program on the calling thread's stack may use the model's weights outside the model's call; null if it does not.
    /// </summary>
    public string? Find()
    {
        const string unreadable = "the loop's code cannot be read";
        try
        {
            foreach (MethodBase caller in ProgramCode.ListCallers()) ReadMethod(caller);
        }
        catch (Exception error) when (CompiledCode.IsUnreadable(error))
        {
            return unreadable;
        }

        var code = ModuleCode.OfMembers(model, loopCode.Where(static member => !IsHarmless(member)));
        if (loopCode.Count == 0 || code.IsUnreadable) return unreadable;
        MemberInfo? use = model.modules().Append(model).Select(code.FindBypass).FirstOrDefault(static member => member is not null)
            ?? code.Members.FirstOrDefault(static member => Handles(member, typeof(Parameter)))
            ?? pickedWeight;
        return use is null ? null : $"the loop may use weights outside the model's call, through {use.DeclaringType?.Name}.{use.Name}";
    }

    // These return the module, but no program calls them between a forward pass and its step.
    private static bool IsHarmless(MemberInfo member) => member.DeclaringType == typeof(nn.Module) && member.Name is "save" or "load";

    private static bool Handles(MemberInfo member, Type element)
    {
        Type[] typeArguments = member is MethodInfo method ? method.GetGenericArguments() : [];
        return typeArguments.Append(member.DeclaringType).Append(FindResultType(member)).Any(type => Holds(type, element));
    }

    private static bool Holds(Type? type, Type element)
    {
        if (type is null) return false;
        return type == element || type.GenericTypeArguments.Append(type.GetElementType()).Any(inner => Holds(inner, element));
    }

    private static bool StoresTensor(OpCode instruction, MemberInfo member)
    {
        if (instruction == OpCodes.Newarr) return member.Equals(typeof(Tensor));
        if (instruction == OpCodes.Stfld || instruction == OpCodes.Stsfld) return Holds(FindResultType(member), typeof(Tensor));
        bool isCollection = member.DeclaringType?.Namespace?.Split('.')[0] is "System" or "Microsoft";
        return isCollection && Handles(member, typeof(Tensor));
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
            if (isInLoop)
            {
                // In a debug build, an async method ends by clearing the fields that hold its variables.
                if (instruction != OpCodes.Stfld) loopCode.Add(member);
                continue;
            }

            // A method that steps without enumerating a loop is loop code from its beginning.
            if (loopCall is nameof(DistributedLoop.Step) or nameof(DistributedLoop.Backward)) loopCode.Add(method);
            hasParameters |= Handles(member, typeof(Parameter));
            if (typeof(optim.Optimizer).IsAssignableFrom(FindResultType(member))) hasParameters = false;
            bool storesTensors = hasParameters && StoresTensor(instruction, member);
            if (storesTensors || (instruction != OpCodes.Ldftn && PicksWeight(member))) pickedWeight ??= member;
            if (member is MethodBase callee && ProgramCode.IsProgram(callee)) ReadSetupCall(instruction, callee);
        }

        Type? stateMachine = method.GetCustomAttribute<StateMachineAttribute>()?.StateMachineType;
        foreach (MethodInfo step in stateMachine?.GetMethods(Declared) ?? []) ReadMethod(step);
    }

    private void ReadSetupCall(OpCode instruction, MethodBase callee)
    {
        if (instruction == OpCodes.Ldftn || instruction == OpCodes.Ldvirtftn)
        {
            // To invoke a lambda over parameters, the loop code would have to handle parameters itself.
            bool isOverParameters = Array.Exists(callee.GetParameters(), static input => Holds(input.ParameterType, typeof(Parameter)));
            if (!isOverParameters) loopCode.Add(callee);
            return;
        }

        if (callee is ConstructorInfo { DeclaringType: { } type })
        {
            // The loop may call an object through its virtual methods: a module outside the model, such as a loss, or an F# closure.
            bool isCallable = !modelTypes.Any(type.IsAssignableFrom) && !typeof(IAsyncStateMachine).IsAssignableFrom(type);
            if (isCallable) loopCode.AddRange(type.GetMethods(Declared).Where(static method => method.IsVirtual));
            // A module's constructor initializes its weights. The fields that it sets are seen when other code reads them.
            if (typeof(nn.Module).IsAssignableFrom(type)) return;
        }

        ReadMethod(callee);
    }
}
