using System.Collections;
using System.Diagnostics;
using System.Reflection;
using System.Reflection.Emit;
using Skein.Training.Optimizers;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Finds noise from a seeded <see cref="Random"/> in the compiled program. Every run on one rank repeats that noise, while several ranks
/// give it to other samples, so it would look like a fault.
/// </summary>
internal static class SeededRandom
{
    /// <summary>
    /// Returns whether the code that runs on one rank's part of a batch draws such numbers: the body of the program's <c>foreach</c>, which
    /// must be on the stack, or its datasets, transforms and modules.
    /// </summary>
    public static bool IsDrawnInIteration()
    {
        StackFrame[] frames =
            Array.FindAll(new StackTrace().GetFrames(), static frame => frame.GetMethod() is { } method && ProgramCalls.IsProgram(method));
        // The program's own iterators only pass the items on.
        StackFrame? owner = Array.Find(frames, static frame => !frame.GetMethod()!.DeclaringType!.IsAssignableTo(typeof(IEnumerator)));
        if (owner?.GetMethod() is not { } caller) return false;
        MethodBase[] reachable = [.. frames.SelectMany(static frame => ProgramCalls.ReadMethod(frame.GetMethod()!).Methods)];
        if (!Array.Exists(reachable, IsSeeding)) return false;

        Instruction[] body = ReadForeach(caller, owner.GetILOffset());
        // A single number for each batch, such as the coin of teacher forcing, is the same on all ranks.
        Instruction[] rest = Array.ConvertAll(body, call => IsSingleDraw(call, body) ? call with { Member = null } : call);
        if (ProgramCalls.ReadBlock(rest, skipped: ListBatchFunctions(body)).Methods.Any(IsDraw)) return true;
        return reachable.Where(IsCalledForSamples).Any(static method => ProgramCalls.ReadMethod(method).Methods.Any(IsDraw));
    }

    private static bool IsSeeding(MemberInfo? member) =>
        member is ConstructorInfo constructor && member.DeclaringType == typeof(Random) && constructor.GetParameters().Length > 0;

    private static bool IsDraw(MethodBase method) => method is MethodInfo { IsStatic: false } && method.DeclaringType == typeof(Random);

    // The foreach's own jump back to its body is the one loop that contains such a call.
    private static bool IsSingleDraw(Instruction call, Instruction[] body) =>
        call.Member is MethodInfo { ReturnType.IsPrimitive: true } method && IsDraw(method)
        && body.Count(jump => jump.Offset > call.Offset && jump.Target <= call.Offset) == 1;

    // A dataset that seeds a Random for each sample gives that sample the same numbers on any rank.
    private static bool IsCalledForSamples(MethodBase method) => ProgramCalls.IsProgram(method) && method.IsVirtual
        && method.Name.Split('.')[^1] is "GetTensor" or "get_Item" or "call" or "forward"
        && !Array.Exists(ReachableCode.ReadBody(method), static instruction => IsSeeding(instruction.Member));

    // A foreach is compiled to a try block, whose finally disposes the enumerator.
    private static Instruction[] ReadForeach(MethodBase caller, int offset)
    {
        ExceptionHandlingClause? block = caller.GetMethodBody()?.ExceptionHandlingClauses
            .Where(clause => clause.Flags == ExceptionHandlingClauseOptions.Finally && Contains(clause, offset))
            .MinBy(static clause => clause.TryLength);
        return [.. ReachableCode.ReadBody(caller).Where(instruction => block is null || Contains(block, instruction.Offset))];

        static bool Contains(ExceptionHandlingClause clause, int at) => at >= clause.TryOffset && at < clause.TryOffset + clause.TryLength;
    }

    /// <summary>Returns the functions that are passed to <c>loop.Batch</c>, which draw the whole batch on every rank.</summary>
    private static IEnumerable<MethodBase> ListBatchFunctions(Instruction[] body)
    {
        MethodBase? latest = null;
        foreach (Instruction instruction in body)
        {
            if (instruction.Code == OpCodes.Ldftn) latest = instruction.Member as MethodBase;
            if (latest is null || instruction.Member is not { Name: nameof(DistributedLoop.Batch) } call) continue;
            if (call.DeclaringType == typeof(DistributedLoop)) yield return latest;
        }
    }
}
