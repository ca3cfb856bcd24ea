namespace Skein.Core;

/// <summary>Marks the refusal of a checkpoint of other data. The command then exits with code 2.</summary>
internal static class RefusedResume
{
    private const string Mark = nameof(RefusedResume);

    public static InvalidDataException CreateError(string message) => new(message) { Data = { [Mark] = true } };

    public static bool IsCauseOf(Exception error) => error.Data.Contains(Mark);
}
