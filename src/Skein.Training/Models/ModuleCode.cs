using System.Collections;
using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Reads a module's compiled methods, and those that they call, to find out whether they may use another module without <c>call</c>.
/// </summary>
/// <remarks>
/// TorchSharp runs hooks only in <c>call</c>. Nothing reports a <c>forward</c> or a read of <c>weight</c> at run time, and trying it out
/// would need the whole model in memory. The code names types and not instances, so the answer errs toward yes.
/// </remarks>
internal sealed class ModuleCode
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private static readonly Dictionary<short, OpCode> Instructions = typeof(OpCodes).GetFields()
        .Select(static field => (OpCode)field.GetValue(null)!).ToDictionary(static instruction => instruction.Value);

    private readonly nn.Module module;
    private readonly HashSet<MethodBase> read = [];
    private readonly HashSet<MemberInfo> used = [];
    private bool isUnreadable;

    private ModuleCode(nn.Module module, Func<MethodInfo, bool> isEntry)
    {
        this.module = module;
        for (Type? type = module.GetType(); type is not null; type = type.BaseType)
        {
            foreach (MethodInfo method in type.GetMethods(Declared).Where(isEntry)) Read(method);
        }
    }

    /// <summary>Reads the code that runs when the module is called.</summary>
    public static ModuleCode OfForward(nn.Module module) => new(module, static method => method.Name == "forward");

    /// <summary>Reads all methods, for a module that may be entered through any.</summary>
    public static ModuleCode OfAllMethods(nn.Module module) => new(module, static _ => true);

    /// <summary>Returns whether the code may run a module, or reach its parameters or children, without running its hooks.</summary>
    public bool Bypasses(nn.Module other) =>
        isUnreadable || used.Any(member => member.DeclaringType?.IsInstanceOfType(other) == true && Opens(member, other));

    private static bool Opens(MemberInfo member, nn.Module other) => member switch
    {
        FieldInfo field => field.GetValue(other) is Parameter or nn.Module or Delegate or (IEnumerable and not string),
        // The body of a program's method has been read, but not those of its overrides.
        MethodInfo method when method.Module.Assembly != typeof(Tensor).Assembly => method.IsVirtual && IsProgram(method),
        // Overloads such as TransformerEncoderLayer's with a mask run no hooks.
        MethodInfo { Name: "call", DeclaringType: { } type } => !type.IsGenericType || !type.IsAssignableFrom(other.GetType().BaseType),
        MethodInfo method => method.Name == "forward" || !(method.ReturnType.IsValueType || method.ReturnType == typeof(string)),
        _ => false,
    };

    private static bool IsProgram(MemberInfo member) =>
        member.Module.Assembly != typeof(Tensor).Assembly && member.Module.Assembly != typeof(ModuleCode).Assembly
        && member.DeclaringType?.Namespace?.Split('.')[0] is not ("System" or "Microsoft");

    private static IEnumerable<(OpCode Instruction, int Token)> ListMemberTokens(byte[] code)
    {
        for (int at = 0; at < code.Length;)
        {
            OpCode instruction = Instructions[code[at] == OpCodes.Prefix1.Value ? (short)((code[at] << 8) | code[at + 1]) : code[at]];
            at += instruction.Size;
            bool namesMember = instruction.OperandType is OperandType.InlineMethod or OperandType.InlineField;
            if (namesMember) yield return (instruction, BitConverter.ToInt32(code, at));
            at += instruction.OperandType switch
            {
                OperandType.InlineNone => 0,
                OperandType.ShortInlineBrTarget or OperandType.ShortInlineI or OperandType.ShortInlineVar => 1,
                OperandType.InlineVar => 2,
                OperandType.InlineI8 or OperandType.InlineR => 8,
                OperandType.InlineSwitch => 4 + (4 * BitConverter.ToInt32(code, at)),
                _ => 4,
            };
        }
    }

    private void Read(MethodBase method)
    {
        if (method.IsAbstract || !IsProgram(method) || !read.Add(method)) return;
        try
        {
            Type[]? typeArguments = method.DeclaringType?.GetGenericArguments();
            Type[]? methodArguments = method.IsGenericMethod ? method.GetGenericArguments() : null;
            foreach ((OpCode instruction, int token) in ListMemberTokens(method.GetMethodBody()?.GetILAsByteArray() ?? []))
            {
                MemberInfo member = method.Module.ResolveMember(token, typeArguments, methodArguments)!;
                // As in base.forward(x): the module's own method.
                if (instruction == OpCodes.Call && member is MethodInfo { IsVirtual: true } inherited) Read(inherited);
                else Use(member);
            }

            Type? iterator = method.GetCustomAttribute<StateMachineAttribute>()?.StateMachineType;
            foreach (MethodInfo step in iterator?.GetMethods(Declared) ?? []) Read(step);
        }
        catch (Exception error) when (error is ArgumentException or TypeLoadException or IOException or MissingMemberException)
        {
            isUnreadable = true;
        }
    }

    private void Use(MemberInfo member)
    {
        if (!used.Add(member)) return;
        if (member is MethodBase method) Read(method);
        if (member is not FieldInfo { DeclaringType: { } owner } field || !owner.IsInstanceOfType(module)) return;
        if (field.GetValue(module) is Delegate stored) Use(stored.Method);
    }
}
