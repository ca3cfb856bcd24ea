using System.Reflection;
using System.Reflection.Emit;

namespace Skein.Training.Models;

/// <summary>An instruction at an offset of a method's body, with the member that it names or the offset that it jumps to.</summary>
internal readonly record struct Instruction(int Offset, OpCode Code, MemberInfo? Member = null, int? Target = null)
{
    /// <summary>The index of the local variable that it loads or stores; otherwise null.</summary>
    public int? Local { get; init; }

    /// <summary>The index of the argument that it loads or stores, where <c>this</c> is the first; otherwise null.</summary>
    public int? Argument { get; init; }

    /// <summary>The 32-bit integer that it loads; otherwise null.</summary>
    public int? Constant { get; init; }

    /// <summary>The floating-point number that it loads; otherwise null.</summary>
    public double? Real { get; init; }

    /// <summary>The string that it loads; otherwise null.</summary>
    public string? Text { get; init; }

    /// <summary>The offsets that a <c>switch</c> jumps to; otherwise null.</summary>
    public int[]? Cases { get; init; }
}

/// <summary>Reads the intermediate language of methods.</summary>
internal static class CompiledCode
{
    private static readonly Dictionary<short, OpCode> Instructions = typeof(OpCodes).GetFields()
        .Select(static field => (OpCode)field.GetValue(null)!).ToDictionary(static instruction => instruction.Value);

    /// <summary>Enumerates the methods, fields and types that a method's body names, each with its instruction.</summary>
    public static IEnumerable<(OpCode Instruction, MemberInfo Member)> ListMembers(MethodBase method) =>
        ListInstructions(method).Where(static one => one.Member is not null).Select(static one => (one.Code, one.Member!));

    /// <summary>Returns whether an error means that a method names a member that cannot be loaded.</summary>
    public static bool IsUnreadable(Exception error) =>
        error is ArgumentException or TypeLoadException or IOException or MissingMemberException;

    /// <summary>Enumerates the instructions of a method's body.</summary>
    public static IEnumerable<Instruction> ListInstructions(MethodBase method)
    {
        byte[] code = method.GetMethodBody()?.GetILAsByteArray() ?? [];
        Type[]? typeArguments = method.DeclaringType?.GetGenericArguments();
        Type[]? methodArguments = method.IsGenericMethod ? method.GetGenericArguments() : null;
        for (int at = 0; at < code.Length;)
        {
            OpCode instruction = Instructions[code[at] == OpCodes.Prefix1.Value ? (short)((code[at] << 8) | code[at + 1]) : code[at]];
            var found = new Instruction(at, instruction);
            at += instruction.Size;
            found = instruction.Name!.Split('.') switch
            {
                ["ldloc" or "ldloca" or "stloc", ..] => found with { Local = ReadVariable(instruction, code, at) },
                ["ldarg" or "ldarga" or "starg", ..] => found with { Argument = ReadVariable(instruction, code, at) },
                ["ldc", "i4", ..] => found with { Constant = ReadConstant(instruction, code, at) },
                ["ldc", "r4"] => found with { Real = BitConverter.ToSingle(code, at) },
                ["ldc", "r8"] => found with { Real = BitConverter.ToDouble(code, at) },
                _ => found,
            };

            OperandType operand = instruction.OperandType;
            yield return operand switch
            {
                OperandType.InlineMethod or OperandType.InlineField or OperandType.InlineType or OperandType.InlineTok =>
                    found with { Member = method.Module.ResolveMember(BitConverter.ToInt32(code, at), typeArguments, methodArguments) },
                OperandType.ShortInlineBrTarget => found with { Target = at + 1 + (sbyte)code[at] },
                OperandType.InlineBrTarget => found with { Target = at + 4 + BitConverter.ToInt32(code, at) },
                OperandType.InlineString => found with { Text = method.Module.ResolveString(BitConverter.ToInt32(code, at)) },
                OperandType.InlineSwitch => found with { Cases = ReadCases(code, at) },
                _ => found,
            };

            at += operand switch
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

    private static int ReadVariable(OpCode instruction, byte[] code, int operand) => instruction.OperandType switch
    {
        OperandType.ShortInlineVar => code[operand],
        OperandType.InlineVar => BitConverter.ToUInt16(code, operand),
        // The first four variables have their own instructions, such as ldloc.3.
        _ => instruction.Name![^1] - '0',
    };

    private static int ReadConstant(OpCode instruction, byte[] code, int operand) => instruction.OperandType switch
    {
        OperandType.ShortInlineI => (sbyte)code[operand],
        OperandType.InlineI => BitConverter.ToInt32(code, operand),
        // The numbers from -1 to 8 have consecutive instructions.
        _ => instruction.Value - OpCodes.Ldc_I4_0.Value,
    };

    private static int[] ReadCases(byte[] code, int operand)
    {
        var cases = new int[BitConverter.ToInt32(code, operand)];
        int next = operand + 4 + (4 * cases.Length);
        for (int i = 0; i < cases.Length; i++) cases[i] = next + BitConverter.ToInt32(code, operand + 4 + (4 * i));
        return cases;
    }
}
