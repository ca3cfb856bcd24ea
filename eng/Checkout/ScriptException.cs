namespace Skein.Checkout;

/// <summary>Ends the script with a message and an exit code.</summary>
internal sealed class ScriptException(string message, int exitCode = 1) : Exception(message)
{
    public const int BadUsage = 2;

    public int ExitCode => exitCode;
}
