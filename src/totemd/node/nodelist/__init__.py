"""The nodelist in force while the members' configuration files differ, and its status report."""
