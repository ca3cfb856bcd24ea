using System.Collections;
using Skein.Training.CustomLoops.Review;

namespace Skein.Training.CustomLoops;

/// <summary>Reads the calling program to learn whether the rest of an epoch could fail after a pass without batches.</summary>
internal static class PassResults
{
    /// <summary>Returns whether an epoch reads anything that its passes write, such as a list of losses; true in doubt.</summary>
    public static bool MayBeRead(IReadOnlyCollection<string> registeredNames)
    {
        try
        {
            using ReviewedProgram? program = ReviewedProgram.Read(ProgramCode.ListCallers(), registeredNames);
            if (program is null) return true;
            (SourceLoop Epochs, SourceLoop Pass)[] nested =
            [
                .. from epochs in program.Loops
                   from pass in program.Loops
                   where pass != epochs && epochs.Contains(pass.Head)
                   select (epochs, pass),
            ];
            return nested.Length == 0 || nested.Any(loops => program.Graph.Slots.Any(slot => IsResult(slot, loops.Epochs, loops.Pass)));
        }
        catch (SystemException error) when (error is not OutOfMemoryException)
        {
            // Other compilers and obfuscators emit code that the review does not expect.
            return true;
        }
    }

    private static bool IsResult(Slot slot, SourceLoop epochs, SourceLoop pass) =>
        !slot.Type.IsAssignableTo(typeof(IEnumerator))
        && slot.Writes.Exists(write => pass.Contains(write.Operation) && write.Operation != pass.Head)
        && slot.Readers.Exists(use => epochs.Contains(use) && !pass.Contains(use) && use != epochs.Head);
}
