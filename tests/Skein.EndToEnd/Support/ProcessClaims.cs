namespace Skein.EndToEnd;

/// <summary>Tells <c>./test</c> which test a process works for, since several tests run at once. See eng/Checkout/TestCosts.cs.</summary>
internal static class ProcessClaims
{
    /// <summary>The variable that carries <see cref="CurrentTest"/> through launchers and stand-ins to a warm worker.</summary>
    public const string TestVariable = "SKEIN_TEST_METHOD";

    private static readonly string? ClaimsFile = Environment.GetEnvironmentVariable("TEST_PROCESS_CLAIMS");
    private static readonly Lock Writing = new();

    /// <summary>The full name of the running test's method; empty in a fixture.</summary>
    public static string CurrentTest =>
        TestContext.Current.TestMethod is { } method ? $"{method.TestClass?.TestClassName}.{method.MethodName}" : "";

    /// <summary>Charges the further CPU time of a process and its descendants to a test.</summary>
    public static void Claim(int process, string? test)
    {
        if (ClaimsFile is null || string.IsNullOrEmpty(test)) return;
        lock (Writing) File.AppendAllText(ClaimsFile, $"{process} {test}\n");
    }
}
